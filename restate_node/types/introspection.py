"""The tables that people query, and their columns: what nodes and their readers agree on.

    SELECT … FROM sys_invocation ─▶ ReadRows to the leader of every partition ─▶ rows
             FROM sys_service    ─▶ the registered services, which every node knows
             FROM sys_rules      ─▶ the rule book in the metadata store

Clients (the `restate` command, the web interface) select columns by name and insist on types:
names, types and order are those of Restate 1.7, followed by those of 1.8 and our own. A row is a
list of values in that order; `SqlTable.row` makes one from names. None is always possible.

A column is a text unless its name is followed by a type, as in `retry_count:u64`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final


class ColumnType(Enum):
    """What the values of a column are. The value is the name in the tables below."""

    TEXT = "text"
    BYTES = "bytes"
    BOOLEAN = "bool"
    UINT32 = "u32"
    UINT64 = "u64"
    TIME = "time"
    """Milliseconds since 1970, as an int."""
    DURATION = "duration"
    """Milliseconds, as an int."""
    TEXTS = "texts"
    UINT32S = "u32s"


class Source(Enum):
    """Who has the rows of a table."""

    PARTITIONS = "partitions"
    """The leader of each partition, for the keys of that partition."""
    METADATA = "metadata"
    """Every node: what it knows of the cluster."""
    RULE_BOOK = "rule book"
    """The metadata store."""


@dataclass(frozen=True, slots=True)
class Column:
    """One column."""

    name: str
    type: ColumnType = ColumnType.TEXT


@dataclass(frozen=True, slots=True)
class SqlTable:
    """One table. The names of the columns that tell where a row is, None if it has no such one.

    `partition_key_column` holds the partition key, `id_column` the id of an invocation of the same
    partition, `key_column` the key of the object or workflow, None in rows of other services.
    """

    name: str
    source: Source
    columns: tuple[Column, ...] = field(hash=False)
    id_column: str | None = None
    service_column: str | None = None
    key_column: str | None = None
    is_wide: bool = True
    """Texts are Arrow's large ones, as clients expect of the tables about services."""
    names: tuple[str, ...] = field(init=False)
    known: frozenset[str] = field(init=False)
    """The same names, to look up."""

    def __post_init__(self) -> None:
        names = tuple(column.name for column in self.columns)
        assert len(set(names)) == len(names), f"{self.name} has a column twice"
        located = {self.id_column, self.service_column, self.key_column} - {None}
        assert located.issubset(names), f"{self.name} lacks one of {located}"
        object.__setattr__(self, "names", names)
        object.__setattr__(self, "known", frozenset(names))

    @property
    def partition_key_column(self) -> str | None:
        return PARTITION_KEY if PARTITION_KEY in self.names else None

    def row(self, values: Mapping[str, Any], columns: Iterable[str] | None = None) -> list[Any]:
        """Values by name in the order of these columns, or of all; those not given are None."""
        assert values.keys() <= self.known, (
            f"{self.name} has no column {sorted(values.keys() - self.known)}"
        )
        return list(map(values.get, self.names if columns is None else columns))

    def ordered(self, names: frozenset[str]) -> tuple[str, ...]:
        """These columns, in the order of the table."""
        return tuple(name for name in self.names if name in names)

    def narrowed(self, rows: list[list[Any]], columns: Iterable[str] | None) -> list[list[Any]]:
        """Rows with only these columns. Another release may know fewer of the last columns."""
        if columns is None:
            return rows
        positions = [self.names.index(name) for name in columns]
        return [[row[at] if at < len(row) else None for at in positions] for row in rows]


PARTITION_KEY: Final = "partition_key"


def columns_of(text: str) -> tuple[Column, ...]:
    """From `name name:type …`."""
    words = (word.partition(":") for word in text.split())
    return tuple(Column(name, ColumnType(kind or "text")) for name, _, kind in words)


def by_name(tables: Iterable[SqlTable]) -> Mapping[str, SqlTable]:
    """For looking up."""
    return {table.name: table for table in tables}


def _table(
    name: str,
    source: Source,
    columns: str,
    id_column: str | None = None,
    service_column: str | None = None,
    key_column: str | None = None,
) -> SqlTable:
    return SqlTable(name, source, columns_of(columns), id_column, service_column, key_column)


# ---------------------------------------------------------------- of partitions

SYS_INVOCATION = _table(
    "sys_invocation",
    Source.PARTITIONS,
    """
    id vqueue_id target target_service_name target_service_key target_handler_name
    target_service_ty scope limit_key idempotency_key invoked_by invoked_by_service_name
    invoked_by_id invoked_by_subscription_id invoked_by_target restarted_from
    pinned_deployment_id pinned_service_protocol_version:u32 trace_id journal_size:u32
    journal_commands_size:u32 created_at:time created_using_restate_version modified_at:time
    inboxed_at:time scheduled_at:time scheduled_start_at:time running_at:time completed_at:time
    completion_retention:duration journal_retention:duration
    suspended_waiting_for_completions:u32s suspended_waiting_for_signals:u32s
    suspended_waiting_future_json retry_count:u64 last_start_at:time next_retry_at:time
    last_attempt_deployment_id last_attempt_server last_failure last_failure_error_code
    last_failure_related_entry_index:u64 last_failure_related_entry_name
    last_failure_related_entry_type last_failure_related_command_index:u64
    last_failure_related_command_name last_failure_related_command_type
    last_awaiting_on_future_json status completion_result completion_failure
    last_operation last_operation_by operations_json last_failure_count:u64 restarted_as
    stop_reason invoked_as
    """,
    id_column="id",
    service_column="target_service_name",
    key_column="target_service_key",
)
"""All that is known of an invocation: its status, and what the invoker of the leader knows of its
attempts. `status` is one of pending, scheduled, ready, running, backing-off, suspended, paused,
completed. `stop_reason` is cancelled or killed, and `invoked_as` is call, send or event.
"""

SYS_INVOCATION_STATUS = _table(
    "sys_invocation_status",
    Source.PARTITIONS,
    """
    partition_key:u64 id vqueue_id status completion_result completion_failure target
    target_service_name target_service_key target_handler_name target_service_ty scope limit_key
    idempotency_key invoked_by invoked_by_id invoked_by_subscription_id invoked_by_service_name
    invoked_by_target restarted_from pinned_deployment_id pinned_service_protocol_version:u32
    trace_id journal_size:u32 journal_commands_size:u32 created_at:time
    created_using_restate_version modified_at:time inboxed_at:time scheduled_at:time
    scheduled_start_at:time running_at:time completed_at:time completion_retention:duration
    journal_retention:duration suspended_waiting_for_completions:u32s
    suspended_waiting_for_signals:u32s suspended_waiting_future_json canonical_id
    """,
    id_column="id",
    service_column="target_service_name",
    key_column="target_service_key",
)
"""What is stored of an invocation. `status` is one of inboxed, scheduled, invoked, suspended,
paused, completed.
"""

SYS_INVOCATION_STATE = _table(
    "sys_invocation_state",
    Source.PARTITIONS,
    """
    partition_key:u64 id in_flight:bool retry_count:u64 last_start_at:time
    last_attempt_deployment_id last_attempt_server next_retry_at:time last_failure
    last_failure_error_code last_failure_related_command_index:u64
    last_failure_related_command_name last_failure_related_command_type
    last_failure_related_entry_index:u64 last_failure_related_entry_name
    last_failure_related_entry_type last_awaiting_on_future_json last_failure_count:u64
    """,
    id_column="id",
)
"""Invocations that the invoker of the leader is busy with."""

SYS_JOURNAL = _table(
    "sys_journal",
    Source.PARTITIONS,
    """
    partition_key:u64 id index:u32 entry_type name completed:bool invoked_id invoked_target
    sleep_wakeup_at:time promise_name raw:bytes raw_length:u64 version:u32 entry_json
    entry_lite_json appended_at:time value_start:bytes value_length:u64
    """,
    id_column="id",
)
"""`value_start` has the first bytes of an entry's payload, or of its failure's message."""

VALUE_START_BYTES_MAX: Final = 4096

SYS_JOURNAL_EVENTS = _table(
    "sys_journal_events",
    Source.PARTITIONS,
    """
    partition_key:u64 id after_journal_entry_index:u32 appended_at:time event_type event_json
    failure_count:u64
    """,
    id_column="id",
)

STATE = _table(
    "state",
    Source.PARTITIONS,
    """
    partition_key:u64 scope service_name service_key key key_length:u64 value_utf8 value:bytes
    value_length:u64
    """,
    service_column="service_name",
    key_column="service_key",
)

SYS_INBOX = _table(
    "sys_inbox",
    Source.PARTITIONS,
    """
    partition_key:u64 service_name service_key id sequence_number:u64 created_at:time scope
    """,
    id_column="id",
    service_column="service_name",
    key_column="service_key",
)

SYS_KEYED_SERVICE_STATUS = _table(
    "sys_keyed_service_status",
    Source.PARTITIONS,
    """
    partition_key:u64 service_name service_key invocation_id scope
    """,
    id_column="invocation_id",
    service_column="service_name",
    key_column="service_key",
)

SYS_PROMISE = _table(
    "sys_promise",
    Source.PARTITIONS,
    """
    partition_key:u64 scope service_name service_key key completed:bool
    completion_success_value:bytes completion_success_value_utf8 completion_failure
    """,
    service_column="service_name",
    key_column="service_key",
)

# ---------------------------------------------------------------- of the registered services

SYS_SERVICE = _table(
    "sys_service",
    Source.METADATA,
    """
    name revision:u64 public:bool ty deployment_id
    """,
)

SYS_DEPLOYMENT = _table(
    "sys_deployment",
    Source.METADATA,
    """
    id ty endpoint created_at:time min_service_protocol_version:u32
    max_service_protocol_version:u32 services:texts
    """,
)

# ---------------------------------------------------------------- of flow control

SYS_LOCKS = _table(
    "sys_locks",
    Source.PARTITIONS,
    """
    partition_key:u64 scope lock_name acquired_at:time acquired_by
    """,
)

SYS_RULES = _table(
    "sys_rules",
    Source.RULE_BOOK,
    """
    pattern concurrency:u32 description disabled:bool version:u32 last_modified:time
    rate_count:u32 rate_per rate_burst:u32
    """,
)

SYS_SCHEDULER = _table(
    "sys_scheduler",
    Source.PARTITIONS,
    """
    partition_key:u64 id num_inbox:u64 status head_entry_id scheduled_at:time blocked_on
    blocked_on_json invoker_concurrency_block_duration:duration
    throttling_rules_block_duration:duration invoker_throttling_block_duration:duration
    invoker_memory_block_duration:duration concurrency_rules_block_duration:duration
    lock_block_duration:duration deployment_concurrency_block_duration:duration
    """,
)

SYS_USER_LIMITS = _table(
    "sys_user_limits",
    Source.PARTITIONS,
    """
    partition_key:u64 scope l1 l2 level usage:u32 concurrency_limit:u32 rule_pattern
    available:u32 num_waiters:u64
    """,
)

SYS_VQUEUE_ENTRY_STATUS = _table(
    "sys_vqueue_entry_status",
    Source.PARTITIONS,
    """
    partition_key:u64 entry_id vqueue_id stage status has_lock:bool next_at:time
    sequence_number:u64 entry_kind created_at:time transitioned_at:time num_attempts:u32
    num_errors:u32 num_pauses:u32 num_suspensions:u32 num_yields:u32 first_attempt_at:time
    latest_attempt_at:time first_runnable_at:time deployment needed_memory:u64
    retry_attempts:u32 retry_count_since_last_stored_command:u32
    latest_attempt_blocked_on_invoker_concurrency:duration
    latest_attempt_blocked_on_throttling_rules:duration
    latest_attempt_blocked_on_invoker_throttling:duration
    latest_attempt_blocked_on_invoker_memory:duration
    latest_attempt_blocked_on_concurrency_rules:duration latest_attempt_blocked_on_lock:duration
    latest_attempt_blocked_on_deployment_concurrency:duration
    total_blocked_on_invoker_concurrency:duration total_blocked_on_throttling_rules:duration
    total_blocked_on_invoker_throttling:duration total_blocked_on_invoker_memory:duration
    total_blocked_on_concurrency_rules:duration total_blocked_on_lock:duration
    total_blocked_on_deployment_concurrency:duration canonical_id waits_for
    """,
    id_column="entry_id",
)

SYS_VQUEUE_META = _table(
    "sys_vqueue_meta",
    Source.PARTITIONS,
    """
    partition_key:u64 id is_active:bool queue_is_paused:bool service_name scope limit_key
    lock_name created_at:time last_enqueued_at:time last_start_at:time last_attempt_at:time
    last_finish_at:time avg_queue_duration:duration avg_inbox_duration:duration
    avg_run_duration:duration avg_suspension_duration:duration avg_end_to_end_duration:duration
    avg_blocked_on_concurrency_rules:duration avg_blocked_on_invoker_concurrency:duration
    avg_blocked_on_invoker_throttling:duration avg_blocked_on_lock:duration num_inbox:u64
    num_running:u64 num_suspended:u64 num_paused:u64 num_finished:u64
    """,
)

SYS_VQUEUES = _table(
    "sys_vqueues",
    Source.PARTITIONS,
    """
    partition_key:u64 id stage status has_lock:bool run_at:time sequence_number:u64 entry_id
    entry_kind created_at:time transitioned_at:time num_attempts:u32 num_errors:u32
    num_pauses:u32 num_suspensions:u32 num_yields:u32 first_attempt_at:time
    latest_attempt_at:time first_runnable_at:time deployment canonical_id waits_for
    """,
    id_column="entry_id",
)

USER_TABLES: Final = (
    SYS_INVOCATION,
    SYS_INVOCATION_STATUS,
    SYS_INVOCATION_STATE,
    SYS_JOURNAL,
    SYS_JOURNAL_EVENTS,
    STATE,
    SYS_INBOX,
    SYS_KEYED_SERVICE_STATUS,
    SYS_PROMISE,
    SYS_SERVICE,
    SYS_DEPLOYMENT,
    SYS_LOCKS,
    SYS_RULES,
    SYS_SCHEDULER,
    SYS_USER_LIMITS,
    SYS_VQUEUE_ENTRY_STATUS,
    SYS_VQUEUE_META,
    SYS_VQUEUES,
)
"""What `POST /query` sees."""

PARTITION_TABLES: Final = by_name(t for t in USER_TABLES if t.source is Source.PARTITIONS)
"""What `ReadRows` may ask for."""

FLOW_TABLES: Final = by_name(
    [
        SYS_LOCKS,
        SYS_SCHEDULER,
        SYS_USER_LIMITS,
        SYS_VQUEUE_ENTRY_STATUS,
        SYS_VQUEUE_META,
        SYS_VQUEUES,
    ]
)
"""Leaders serve these since format 2. Before, they are empty."""

LISTED_TABLES: Final = by_name([SYS_INVOCATION, SYS_INVOCATION_STATUS])
"""What can be read by time, and counted."""

COUNTED_COLUMNS: Final = frozenset(
    [
        "target_service_name",
        "target_service_ty",
        "target_handler_name",
        "status",
        "completion_result",
        "pinned_deployment_id",
    ]
)
"""What invocations are counted by."""

ORDERS: Final = frozenset(["created_at", "modified_at"])
"""The columns by which invocations can be read in order."""

STATUSES: Final = {
    SYS_INVOCATION.name: frozenset(
        [
            "scheduled",
            "pending",
            "ready",
            "running",
            "backing-off",
            "suspended",
            "paused",
            "completed",
        ]
    ),
    SYS_INVOCATION_STATUS.name: frozenset(
        ["scheduled", "inboxed", "invoked", "suspended", "paused", "completed"]
    ),
}
"""All that the column `status` can be."""
