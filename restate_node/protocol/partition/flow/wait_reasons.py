"""Why an invocation waits, for SQL and for `restatectl why invocation`. Only reads rows."""

from __future__ import annotations

from math import inf
from typing import Final

import msgspec

from restate_node.protocol.partition.flow.rule_table import RuleMatch, find_rule
from restate_node.protocol.partition.flow.tree import (
    COUNTER,
    TICKET,
    Counter,
    Queue,
    QueueEntry,
    QueueTree,
    row_id,
)
from restate_node.protocol.partition.invocations.inboxes import line_before
from restate_node.protocol.partition.invocations.lifecycle import owner_of
from restate_node.protocol.partition.invocations.stages import Phase, Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.queue_table import read_lock
from restate_node.protocol.partition.rows.reservation_table import is_reservation
from restate_node.protocol.partition.rows.tables import StateOwner, TableReader
from restate_node.types.execution.attempts import CONCURRENCY_LIMITED, POSTPONEMENT, RATE_LIMITED
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.execution.rules import Limits, queue_id_text
from restate_node.types.partition_keys import partition_key_of_scope

RESERVED: Final = "it is reserved until a cancellation or kill has reached all its calls"


class Bottleneck(msgspec.Struct, frozen=True):
    """A counter that has reached its concurrency or rate limit, and its rule."""

    counter: Counter
    rule: RuleMatch

    @property
    def is_full(self) -> bool:
        return self.counter.is_full(self.rule.limits)

    def __str__(self) -> str:
        return limit_text("/".join(self.counter.path), self.rule.limits, self.counter.running)


def limit_text(name: str, limits: Limits, running: int) -> str:
    """Name the limit that holds an invocation back, while `running` others have a slot."""
    if limits.rate is None or running >= (limits.concurrency or inf):
        return f"{CONCURRENCY_LIMITED}{name}`: {running} of {limits.concurrency} run"
    return f"{RATE_LIMITED}{name}`: {limits.rate.count} per {limits.rate.per}"


def rate_in(cause: str) -> str | None:
    """The rate in the cause of a wait, without the user's scope. None for any other cause."""
    return cause.rpartition("`: ")[2].partition(",")[0] if cause.startswith(RATE_LIMITED) else None


def bottleneck_of(tables: TableReader, queue: Queue) -> Bottleneck | None:
    """The highest counter whose concurrency or rate limit blocks the queue, or None."""
    for counter in QueueTree(tables).counters(queue):
        rule = find_rule(tables, counter.path)
        if counter.is_full(rule.limits) or (counter.is_throttled and rule.limits.rate):
            return Bottleneck(counter, rule)
    return None


def is_slot_awaited(tables: TableReader, path: tuple[str, ...]) -> bool:
    """Whether an invocation waits for a concurrency slot of the counter with this path."""
    key = COUNTER + row_id(partition_key_of_scope(path[0]), *path)
    counter = QueueTree(tables).find(Counter, key)
    if counter is None or counter.first is None:  # Most have no waiter, and need no rule.
        return False
    return counter.lacks_slot(find_rule(tables, path).limits)


def waits_for(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> str | None:
    """Describe what an invocation waits for, as the words after "waits for".

    None if the invocation runs or has ended.
    """
    match record.stage:
        case Stage.SCHEDULED:
            return "its start time" if record.outermost_caller is None else postponement(record)
        case Stage.SUSPENDED:
            return "a timer, a call or a signal"
        case Stage.PAUSED:
            return "an operator to resume it"
        case Stage.INBOXED if record.inbox_number is not None:
            owner = owner_of(invocation, record)
            cause = _at_object(tables, invocation, record, owner)
            return f"object `{owner.service}/{owner.key}`: {cause}"
        case Stage.INBOXED | Stage.READY:
            return _in_queue(tables, invocation)
        case Stage.INVOKED | Stage.COMPLETED:
            return None


def postponement(record: InvocationRecord) -> str:
    """Describe the wait of a postponed call, as the words after "waits for"."""
    assert record.caller is not None, "only the call of a handler is postponed"
    caller = id_text(record.caller.invocation)
    return f"{POSTPONEMENT}its caller {caller} is being cancelled or killed"


def _at_object(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord, owner: StateOwner
) -> str:
    if (earlier := line_before(tables, invocation, record, owner)) is not None:
        return f"its caller's earlier call {id_text(earlier)} was postponed, and goes first"
    holder = read_lock(tables, owner)
    assert holder is not None, "an inbox is empty while its key is free"
    return RESERVED if is_reservation(holder) else f"{id_text(holder)} holds it"


def _in_queue(tables: TableReader, invocation: RawInvocationId) -> str:
    tree = QueueTree(tables)
    ticket = tree.get(QueueEntry, TICKET + invocation)
    if ticket.phase is Phase.BACKING_OFF:
        return "its next attempt"
    queue = tree.get(Queue, ticket.queue)
    if queue.is_paused:
        cause = f"paused queue {queue_id_text(queue.id)}"
    else:
        otherwise = "its turn" if queue.is_in_line else f"a slot: {RESERVED}"
        cause = bottleneck_of(tables, queue) or otherwise
    return f"{cause}, {_ahead(tree, queue, ticket)} before it"


def _ahead(tree: QueueTree, queue: Queue, ticket: QueueEntry) -> str:
    """Say how many tickets are ahead of this one in the queue, judging by their numbers.

    If tickets have left the middle of the line, this is only an upper bound.
    """
    if ticket.has_returned:
        first, last, front, size = queue.first, queue.last_returned, 0, queue.returned.size
    else:
        first, last = tree.following(queue, queue.last_returned), queue.last
        front, size = queue.returned.size, queue.tallies[Phase.IN_LINE].size
    assert first is not None and last is not None, "the ticket is in this part of the line"
    most = min(size - 1, front + ticket.number - tree.get(QueueEntry, first).number)
    fewest = max(front, size - 1 - (tree.get(QueueEntry, last).number - ticket.number))
    return str(most) if most == fewest else f"at most {most}"
