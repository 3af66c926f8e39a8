"""The columns of the tables whose rows are stored under an object or a workflow.

They are `state`, `sys_inbox`, `sys_keyed_service_status` and `sys_promise`.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from operator import attrgetter, itemgetter
from typing import Final

from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.partition.rows.promise_table import PROMISE, decode_promise
from restate_node.protocol.partition.rows.queue_table import (
    INBOX,
    LOCK,
    InboxEntry,
    decode_waiting,
    read_patch,
)
from restate_node.protocol.partition.rows.reservation_table import is_reservation
from restate_node.protocol.partition.rows.tables import STATE, StateOwner, owner_in
from restate_node.roles.worker.queries.fields import (
    KEY,
    VALUE,
    VIEW,
    Columns,
    Field,
    TableLayout,
    combine,
)
from restate_node.roles.worker.queries.large_cells import STORED_SIZE, cell_of
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.types import introspection as sql
from restate_node.types.execution.failure_messages import failure_text
from restate_node.types.execution.invocations import Failure, RawInvocationId, Success, id_text
from restate_node.types.texts.textual_ids import state_patch_id


def _split_keys(keys: list[bytes]) -> Iterator[tuple[StateOwner, bytes]]:
    """The owner in each key, and the rest of the key. Neighbours mostly have the same owner."""
    owner, end = owner_in(keys[0])
    prefix = keys[0][:end]
    for key in keys:
        if key[:end] != prefix:
            owner, end = owner_in(key)
            prefix = key[:end]
        yield owner, key[end:]


_SPLIT_KEY: Final = Field(_split_keys, KEY)
OWNER: Final[Field[StateOwner]] = _SPLIT_KEY.map(itemgetter(0))
_NAME: Final[Field[bytes]] = _SPLIT_KEY.map(itemgetter(1))
HOLDER: Final = VALUE.map(RawInvocationId)
"""The invocation in the row of a lock."""

_OWNER_COLUMNS: Final[Columns] = {
    "partition_key": OWNER.map(attrgetter("partition_key")),
    "scope": OWNER.map(attrgetter("scope")),
    "service_name": OWNER.map(attrgetter("service")),
    "service_key": OWNER.map(attrgetter("key")),
}

_STATE_COLUMNS: Final[Columns] = {
    **_OWNER_COLUMNS,
    "key": _NAME.map(bytes.decode),
    "key_length": _NAME.map(len),
    "value_utf8": combine(partial(cell_of, as_text=True), VIEW, VALUE),
    "value": combine(cell_of, VIEW, VALUE),
    "value_length": STORED_SIZE,
}


def _waiting_id(waiting: InboxEntry) -> str:
    if waiting.invocation is None:
        return state_patch_id(waiting.owner.partition_key, waiting.number)
    return id_text(waiting.invocation)


def _waiting_since_ms(view: PartitionView, waiting: InboxEntry) -> int | None:
    if waiting.invocation is None:
        return read_patch(view.store, waiting.owner, waiting.number).queued_at_ms
    record = read_invocation(view.store, waiting.invocation)
    return None if record is None else record.created_at_ms


_WAITING: Final = combine(decode_waiting, KEY, VALUE)
_INBOX_COLUMNS: Final[Columns] = {
    **_OWNER_COLUMNS,
    "id": _WAITING.map(_waiting_id),
    "sequence_number": _WAITING.map(lambda waiting: waiting.number),
    "created_at": combine(_waiting_since_ms, VIEW, _WAITING),
}

_HOLDER_COLUMNS: Final[Columns] = {**_OWNER_COLUMNS, "invocation_id": HOLDER.map(id_text)}
_IS_INVOCATION: Final = HOLDER.map(lambda holder: not is_reservation(holder))

_OUTCOME: Final = VALUE.map(lambda row: decode_promise(row).outcome)
_SUCCESS: Final = _OUTCOME.map(lambda one: one.value if isinstance(one, Success) else None)
_PROMISE_COLUMNS: Final[Columns] = {
    **_OWNER_COLUMNS,
    "key": _NAME.map(bytes.decode),
    "completed": _OUTCOME.map(lambda outcome: outcome is not None),
    "completion_success_value": combine(cell_of, VIEW, _SUCCESS),
    "completion_success_value_utf8": combine(partial(cell_of, as_text=True), VIEW, _SUCCESS),
    "completion_failure": _OUTCOME.map(
        lambda one: failure_text(one.code, one.message) if isinstance(one, Failure) else None
    ),
}

_by_owner: Final = partial(TableLayout, by_invocation=False)
LAYOUTS: Final = (
    _by_owner(sql.STATE, STATE, _STATE_COLUMNS, contents=frozenset(["value", "value_utf8"])),
    _by_owner(sql.SYS_INBOX, INBOX, _INBOX_COLUMNS),
    _by_owner(sql.SYS_KEYED_SERVICE_STATUS, LOCK, _HOLDER_COLUMNS, is_row=_IS_INVOCATION),
    _by_owner(
        sql.SYS_PROMISE,
        PROMISE,
        _PROMISE_COLUMNS,
        contents=frozenset(["completion_success_value", "completion_success_value_utf8"]),
    ),
)
