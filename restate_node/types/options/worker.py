"""The table `[worker]`: partition processors."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Final

from restate_node.types.options.choices import DurabilityMode
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.settings import (
    DAY_MS,
    MEBIBYTE,
    MINUTE_MS,
    choice,
    count,
    duration,
    flag,
    reloaded,
    size,
    table,
)
from restate_node.types.options.snapshots import SnapshotOptions

TRIM_DELAY_MS: Final = 10 * MINUTE_MS
"""The delay of trims in a cluster, unless `trim-delay-interval` is set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """Partition processors."""

    internal_queue_length: Annotated[
        int, count("Proposals of a leader that may wait for the log.", minimum=1)
    ] = 1000
    command_batch_records_max: Annotated[
        int, count("Records applied in one transaction.", "max-command-batch-size", minimum=1)
    ] = 32
    command_batch_bytes_max: Annotated[
        int, size("Bytes applied in one transaction.", "max-command-batch-bytes")
    ] = MEBIBYTE
    disable_scheduler: Annotated[
        bool, flag("Run no handlers: the calls of partitions that this node leads wait.")
    ] = False
    durability_mode: Annotated[
        DurabilityMode | None,
        choice(
            "Where the effects of a record must be stored before the log is trimmed. "
            "Unset: balanced in a cluster with a repository, else replica-set-only.",
            DurabilityMode,
        ),
    ] = None
    trim_delay_interval_ms: Annotated[
        int | None,
        reloaded(
            duration(
                "How long a log is kept after it became durable. "
                "Unset: 10m, but 0s on a single node without a snapshot repository.",
                minimum=0,
            )
        ),
    ] = None
    replica_replacement_delay_ms: Annotated[
        int,
        reloaded(
            duration(
                "How long a node that is down keeps its replicas, and the log records that they "
                "need. Admin nodes read it, too.",
                minimum=0,
            )
        ),
    ] = 5 * MINUTE_MS
    scrub_interval_ms: Annotated[
        int,
        duration(
            "The pause between slow reads of a partition store, which find corruption. 0: never.",
            minimum=0,
        ),
    ] = DAY_MS
    verify_interval_ms: Annotated[
        int,
        duration(
            "How often the leader of a partition compares its replicas. 0: only for `restatectl "
            "partitions verify`.",
            minimum=0,
        ),
    ] = DAY_MS
    invoker: Annotated[InvokerOptions, table("Calls to the services of users.")] = field(
        default_factory=InvokerOptions
    )
    snapshots: Annotated[SnapshotOptions, table("Partition snapshots.")] = field(
        default_factory=SnapshotOptions
    )
