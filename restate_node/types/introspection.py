"""The tables that people query, and their columns: what nodes and their readers agree on.

    SELECT … FROM sys_invocation ─▶ ReadRows to the leader of every partition ─▶ rows
             FROM sys_service    ─▶ the registered services, which every node knows
             FROM sys_rules      ─▶ the rule book in the metadata store

Clients (the `restate` command, the web UI) select columns by name and insist on types:
names, types and order are those of Restate 1.7, followed by those of 1.8 and our own.

Each column is declared here once, in the notation of `columns_of`, and `make config` writes the
manual's page from that. The roles have the values; `tests/conventions` compares the two.
"""

from __future__ import annotations

from typing import Final

from restate_node.types.sql_table import Source, SqlTable, by_name, columns_of


def _table(
    name: str,
    source: Source,
    meaning: str,
    columns: str,
    id_column: str | None = None,
    service_column: str | None = None,
    key_column: str | None = None,
    like: SqlTable | None = None,
) -> SqlTable:
    located = (id_column, service_column, key_column)
    return SqlTable(name, source, columns_of(columns, like), *located, meaning=meaning)


# ---------------------------------------------------------------- of partitions

SYS_INVOCATION = _table(
    "sys_invocation",
    Source.PARTITIONS,
    "Each invocation: what is stored of it, and what the leader knows of its attempts.",
    """
    id  The id of the invocation.
    vqueue_id  The queue of an invocation with a scope.
    target  What is called: `service/handler` or `service/key/handler`.
    target_service_name  The service.
    target_service_key  The key of the object or workflow.
    target_handler_name  The handler.
    target_service_ty  `service`, `virtual_object` or `workflow`.
    scope
    limit_key  The limit key within the scope.
    idempotency_key  The idempotency key of the request.
    invoked_by  `ingress`, `service` or `restart_as_new`.
    invoked_by_service_name  The service of the calling handler.
    invoked_by_id  The calling invocation. For a hook, the one that has failed.
    invoked_by_subscription_id  -
    invoked_by_target  The target of the calling invocation.
    restarted_from  The invocation of which this one is a restart.
    pinned_deployment_id  The deployment that gets all further attempts.
    pinned_service_protocol_version:u32  The version of the protocol for that deployment.
    trace_id  The trace, if it is sampled.
    journal_size:u32  The number of entries in the journal.
    journal_commands_size:u32  How many of these are commands.
    created_at:time  When the partition accepted the invocation.
    created_using_restate_version  The release of Restate that the answering node implements.
    modified_at:time  When its stored status last changed.
    inboxed_at:time  When it began to wait in an inbox.
    scheduled_at:time  When it was accepted for a later start.
    scheduled_start_at:time  The time for which it was scheduled.
    running_at:time  When it began to run.
    completed_at:time  When it ended.
    completion_retention:duration  How long the outcome is kept after the end.
    journal_retention:duration  How long the journal is kept after the end.
    suspended_waiting_for_completions:u32s  While suspended: the completions that it waits for.
    suspended_waiting_for_signals:u32s  While suspended: the numbered signals that it waits for.
    suspended_waiting_future_json  While suspended: all that it waits for, as a tree.
    retry_count:u64  The attempts of the current run, including one in flight.
    last_start_at:time  When the last attempt began.
    next_retry_at:time  When the next attempt is due.
    last_attempt_deployment_id  The deployment of the last attempt.
    last_attempt_server  The SDK that answered the last attempt.
    last_failure  Why the last attempt failed, with the stack trace.
    last_failure_error_code  The code of that failure, such as `RT0010`.
    last_failure_related_entry_index:u64 last_failure_related_entry_name  -
    last_failure_related_entry_type  -
    last_failure_related_command_index:u64  The index of the command at which it failed.
    last_failure_related_command_name  The name of that command.
    last_failure_related_command_type  The type of that command.
    last_awaiting_on_future_json  What the attempt in flight waits for, as a tree.
    status  One of pending, scheduled, ready, running, backing-off, suspended, paused, completed.
    completion_result  `success` or `failure`.
    completion_failure  The terminal failure, as `[code] message`.
    last_operation  What an operator last did: kill, cancel, pause, resume or restart-as-new.
    last_operation_by  Who did that.
    operations_json  The recorded operations, oldest first, with `operation`, `by` and `at_ms`.
    last_failure_count:u64  How many attempts have failed in the current step.
    restarted_as  The invocation that restarts this one.
    stop_reason  `cancelled` or `killed`.
    invoked_as  How a handler invoked it: `call`, `send`, or `event` for a hook.
    job_name  The dotted path of a Django task, while its journal is kept.
    effective_status  As `status`, but new for pending, and succeeded, failed, killed or cancelled.
    stage  One of inbox, running, suspended, paused, finished.
    completed:bool  Whether it has ended.
    """,
    id_column="id",
    service_column="target_service_name",
    key_column="target_service_key",
)

SYS_INVOCATION_STATUS = _table(
    "sys_invocation_status",
    Source.PARTITIONS,
    "What is stored of each invocation.",
    """
    partition_key id vqueue_id
    status  One of inboxed, scheduled, invoked, suspended, paused, completed.
    completion_result completion_failure target target_service_name target_service_key
    target_handler_name target_service_ty scope limit_key idempotency_key invoked_by invoked_by_id
    invoked_by_subscription_id invoked_by_service_name invoked_by_target restarted_from
    pinned_deployment_id pinned_service_protocol_version trace_id journal_size journal_commands_size
    created_at created_using_restate_version modified_at inboxed_at scheduled_at scheduled_start_at
    running_at completed_at completion_retention journal_retention suspended_waiting_for_completions
    suspended_waiting_for_signals suspended_waiting_future_json
    canonical_id  The id, and a number that distinguishes it from earlier invocations with that id.
    effective_status stage completed
    """,
    id_column="id",
    service_column="target_service_name",
    key_column="target_service_key",
    like=SYS_INVOCATION,
)

SYS_INVOCATION_STATE = _table(
    "sys_invocation_state",
    Source.PARTITIONS,
    "The invocations for which a leader makes attempts.",
    """
    partition_key id
    in_flight:bool  Whether an attempt runs now.
    retry_count last_start_at last_attempt_deployment_id last_attempt_server next_retry_at
    last_failure last_failure_error_code last_failure_related_command_index
    last_failure_related_command_name last_failure_related_command_type
    last_failure_related_entry_index last_failure_related_entry_name
    last_failure_related_entry_type last_awaiting_on_future_json last_failure_count
    """,
    id_column="id",
    like=SYS_INVOCATION,
)

SYS_JOURNAL = _table(
    "sys_journal",
    Source.PARTITIONS,
    "Each entry of each journal.",
    """
    partition_key id
    index:u32  The position in the journal, from 0.
    entry_type  The kind of command or notification.
    name  The name that the handler gave the entry.
    completed:bool  -
    invoked_id  For a call: the invocation that it started.
    invoked_target  For a call: its target.
    sleep_wakeup_at:time  For a sleep: when it ends.
    promise_name  For a command about a promise: its name.
    raw:bytes  The entry as a message of the service protocol.
    raw_length:u64  The size of `raw`, in bytes.
    version:u32  The version of the journal's format: 2.
    entry_json  The entry with its payload.
    entry_lite_json  The entry without its payload.
    appended_at:time  When the entry was stored. For the command of a step, when the step began.
    value_start:bytes  The first 4 KiB of the payload, or of the failure's message.
    value_length:u64  The whole size of that value, in bytes.
    """,
    id_column="id",
    like=SYS_INVOCATION,
)

VALUE_START_BYTES_MAX: Final = 4096

SYS_JOURNAL_EVENTS = _table(
    "sys_journal_events",
    Source.PARTITIONS,
    "What happened to an invocation between its entries, such as a failed attempt or a pause.",
    """
    partition_key id
    after_journal_entry_index:u32  The entry after which it happened.
    appended_at:time  When the event was stored.
    event_type  The kind of event.
    event_json  Its details.
    failure_count:u64  How many attempts had failed in that step.
    """,
    id_column="id",
    like=SYS_INVOCATION,
)

SYS_STEPS = _table(
    "sys_steps",
    Source.PARTITIONS,
    "Each step and call of each journal, with its result.",
    """
    partition_key id
    index:u32  The position of its command in the journal.
    kind  `step`, `call`, or `send` for a one-way call.
    name  The name that the handler gave it. For a call without one, `Service/handler`.
    invoked_id  For a call: the invocation that it started.
    outcome  `success` or `failure`. Null while it has no result. A send succeeds at once.
    failure  The code and the beginning of the message.
    started_at:time  When the step began, or the call was made.
    completed_at:time  When its result was stored.
    duration_ms:u64  The time in between, with all attempts and waits.
    """,
    id_column="id",
    like=SYS_INVOCATION,
)

STATE = _table(
    "state",
    Source.PARTITIONS,
    "Each value in the state of each object and workflow.",
    """
    partition_key scope
    service_name  The service.
    service_key  The key of the object or workflow.
    key  The name of the value.
    key_length:u64  The size of that name, in bytes.
    value_utf8  The value as text, if it is UTF-8.
    value:bytes  The value.
    value_length:u64  The size of the value, in bytes.
    """,
    service_column="service_name",
    key_column="service_key",
)

SYS_INBOX = _table(
    "sys_inbox",
    Source.PARTITIONS,
    "The invocations and changes of state that wait for an object.",
    """
    partition_key service_name service_key
    id  The id of the invocation, or of the change.
    sequence_number:u64  The order in the inbox: the lowest is next.
    created_at:time  When the partition accepted it.
    scope
    """,
    id_column="id",
    service_column="service_name",
    key_column="service_key",
    like=STATE,
)

SYS_KEYED_SERVICE_STATUS = _table(
    "sys_keyed_service_status",
    Source.PARTITIONS,
    "The objects that an invocation holds.",
    """
    partition_key service_name service_key
    invocation_id  The invocation that holds the object.
    scope
    """,
    id_column="invocation_id",
    service_column="service_name",
    key_column="service_key",
    like=STATE,
)

SYS_PROMISE = _table(
    "sys_promise",
    Source.PARTITIONS,
    "The promises of workflows.",
    """
    partition_key scope service_name service_key
    key  The name of the promise.
    completed:bool  Whether it is resolved or rejected.
    completion_success_value:bytes  The value of a resolved promise.
    completion_success_value_utf8  The same as text, if it is UTF-8.
    completion_failure  The failure of a rejected promise.
    """,
    service_column="service_name",
    key_column="service_key",
    like=STATE,
)

# ---------------------------------------------------------------- of the registered services

SYS_SERVICE = _table(
    "sys_service",
    Source.METADATA,
    "Each registered service, in its latest revision.",
    """
    name  The service.
    revision:u64  Each registration raises it.
    public:bool  Whether the ingress accepts calls of it.
    ty  `service`, `virtual_object` or `workflow`.
    deployment_id  The deployment that gets its new calls.
    """,
)

SYS_DEPLOYMENT = _table(
    "sys_deployment",
    Source.METADATA,
    "Each registered deployment.",
    """
    id  The id of the deployment.
    ty  `lambda` for a function on AWS Lambda, otherwise `http`.
    endpoint  Its URI or ARN.
    created_at:time  When it was registered.
    min_service_protocol_version:u32  The lowest version of the protocol that its SDK supports.
    max_service_protocol_version:u32  The highest such version.
    services:texts  The names of its services.
    """,
)

# ---------------------------------------------------------------- of flow control

SYS_LOCKS = _table(
    "sys_locks",
    Source.PARTITIONS,
    "The objects whose holder has begun to run.",
    """
    partition_key scope
    lock_name  The object, as `service/key`.
    acquired_at:time  When the holder began to run.
    acquired_by  The invocation that holds it.
    """,
)

SYS_RULES = _table(
    "sys_rules",
    Source.RULE_BOOK,
    "The rules of flow control.",
    """
    pattern  The scopes and limit keys to which the rule applies.
    concurrency:u32  How many invocations may run at once.
    description  The operator's note.
    disabled:bool  Whether the rule is switched off.
    version:u32  The version of the rule, for conditional changes.
    last_modified:time  When it last changed.
    rate_count:u32  How many invocations may start in each `rate_per`.
    rate_per  The period of the rate.
    rate_burst:u32  How many may start at once after a quiet time.
    """,
)

SYS_SCHEDULER = _table(
    "sys_scheduler",
    Source.PARTITIONS,
    "Each queue that is not paused and has waiting invocations. The next of them is its head.",
    """
    partition_key
    id  The id of the queue.
    num_inbox:u64  How many of its invocations wait to run.
    status  `ready`, `blocked` or `scheduled`.
    head_entry_id  The head.
    scheduled_at:time  When a scheduled head is due.
    blocked_on  `lock`, `limit-key-concurrency` or `limit-key-rate`.
    blocked_on_json  The same, with the object or the rule.
    invoker_concurrency_block_duration:duration throttling_rules_block_duration:duration  -
    invoker_throttling_block_duration:duration invoker_memory_block_duration:duration  -
    concurrency_rules_block_duration:duration  How long the head has waited for limits.
    lock_block_duration:duration  How long the head has waited for its object.
    deployment_concurrency_block_duration:duration  -
    """,
)

SYS_USER_LIMITS = _table(
    "sys_user_limits",
    Source.PARTITIONS,
    "The counters of flow control that are in use.",
    """
    partition_key scope
    l1  The first part of the limit key.
    l2  The second part of the limit key.
    level  `Scope`, `Level1` or `Level2`.
    usage:u32  The slots that are taken.
    concurrency_limit:u32  The slots that the rule allows.
    rule_pattern  The rule that applies.
    available:u32  The slots that are free.
    num_waiters:u64  How many queues this counter holds back.
    """,
)

SYS_VQUEUE_ENTRY_STATUS = _table(
    "sys_vqueue_entry_status",
    Source.PARTITIONS,
    "Each invocation, as flow control sees it. Only those with a scope have counts and durations.",
    """
    partition_key
    entry_id  The id of the invocation.
    vqueue_id
    stage  `inbox`, `running`, `suspended`, `paused` or `finished`.
    status  One of new, scheduled, started, backing-off, succeeded, failed, cancelled, killed.
    has_lock:bool  Whether it has begun to run, and holds its object.
    next_at:time  When it may run: its start, or the end of its backoff.
    sequence_number:u64  Its order in the queue.
    entry_kind  Always `invocation`.
    created_at
    transitioned_at:time  When it last changed its stage.
    num_attempts:u32  How often it got its slots.
    num_errors:u32  How often it gave them back after a failure.
    num_pauses:u32  How often it was paused.
    num_suspensions:u32  How often it suspended.
    num_yields:u32  -
    first_attempt_at:time  When it began to run.
    latest_attempt_at:time  When it last got its slots.
    first_runnable_at:time  The earliest time at which it could start.
    deployment  The deployment that gets all further attempts.
    needed_memory:u64  -
    retry_attempts:u32  The attempts of its current run after the first.
    retry_count_since_last_stored_command:u32  The failures that count for its retry policy.
    latest_attempt_blocked_on_invoker_concurrency:duration  -
    latest_attempt_blocked_on_throttling_rules:duration  -
    latest_attempt_blocked_on_invoker_throttling:duration  -
    latest_attempt_blocked_on_invoker_memory:duration  -
    latest_attempt_blocked_on_concurrency_rules:duration  How long it last waited for limits.
    latest_attempt_blocked_on_lock:duration  -
    latest_attempt_blocked_on_deployment_concurrency:duration  -
    total_blocked_on_invoker_concurrency:duration total_blocked_on_throttling_rules:duration  -
    total_blocked_on_invoker_throttling:duration total_blocked_on_invoker_memory:duration  -
    total_blocked_on_concurrency_rules:duration  How long it has waited for limits in all.
    total_blocked_on_lock:duration  How long it has waited for its object in all.
    total_blocked_on_deployment_concurrency:duration  -
    canonical_id
    waits_for  What holds it back, in words.
    """,
    id_column="entry_id",
    like=SYS_INVOCATION_STATUS,
)

SYS_VQUEUE_META = _table(
    "sys_vqueue_meta",
    Source.PARTITIONS,
    "Each queue.",
    """
    partition_key id
    is_active:bool  Whether an invocation runs, or waits while the queue is not paused.
    queue_is_paused:bool  Whether an operator has paused it.
    service_name  The service of its invocations.
    scope
    limit_key  Their limit key.
    lock_name  Their object, as `service/key`.
    created_at:time  When the queue was created.
    last_enqueued_at:time  When an invocation last arrived.
    last_start_at:time  When one last ran for the first time.
    last_attempt_at:time  When one last got its slots.
    last_finish_at:time  When one last ended.
    avg_queue_duration:duration  The mean wait for the first start.
    avg_inbox_duration:duration  The mean wait before each turn with slots.
    avg_run_duration:duration  The mean length of such a turn.
    avg_suspension_duration:duration  The mean length of a suspension.
    avg_end_to_end_duration:duration  The mean time that a finished invocation took in all.
    avg_blocked_on_concurrency_rules:duration  The mean wait for limits.
    avg_blocked_on_invoker_concurrency:duration avg_blocked_on_invoker_throttling:duration  -
    avg_blocked_on_lock:duration  The mean wait for the object.
    num_inbox
    num_running:u64  How many run.
    num_suspended:u64  How many are suspended.
    num_paused:u64  How many are paused.
    num_finished:u64  How many have ended, and are still kept.
    """,
    like=SYS_SCHEDULER,
)

SYS_VQUEUES = _table(
    "sys_vqueues",
    Source.PARTITIONS,
    "Each invocation with its queue: a shorter form of `sys_vqueue_entry_status`.",
    """
    partition_key
    id  The queue of an invocation with a scope.
    stage status has_lock
    run_at:time  When it may run: its start, or the end of its backoff.
    sequence_number entry_id entry_kind created_at transitioned_at num_attempts num_errors
    num_pauses num_suspensions num_yields first_attempt_at latest_attempt_at first_runnable_at
    deployment canonical_id waits_for
    """,
    id_column="entry_id",
    like=SYS_VQUEUE_ENTRY_STATUS,
)

USER_TABLES: Final = (
    SYS_INVOCATION,
    SYS_INVOCATION_STATUS,
    SYS_INVOCATION_STATE,
    SYS_JOURNAL,
    SYS_JOURNAL_EVENTS,
    SYS_STEPS,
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
"""The tables that `POST /query` can read."""

PARTITION_TABLES: Final = by_name(t for t in USER_TABLES if t.source is Source.PARTITIONS)
"""The tables that `ReadRows` may ask for."""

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
"""The tables of flow control. Leaders serve them since format 2. Before, they are empty."""

LISTED_TABLES: Final = by_name([SYS_INVOCATION, SYS_INVOCATION_STATUS])
"""The tables whose rows can be read in the order of time, and counted."""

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
"""The columns by which invocations can be counted."""

ATTEMPT_COLUMNS: Final = SYS_INVOCATION_STATE.known - {"partition_key", "id", "in_flight"}
"""The columns about attempts. In `sys_invocation`, they are null for a completed invocation."""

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
"""All values of the column `status`."""

EFFECTIVE_STATUSES: Final = {
    None: ("scheduled", "new", "ready", "running", "backing-off", "suspended", "paused"),
    "success": ("succeeded",),
    "failure": ("failed", "cancelled", "killed"),
}
"""All values of the column `effective_status`, by `completion_result`."""
