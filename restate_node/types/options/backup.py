"""The table `[backup]`: where the backup of the cluster goes, how often, and for how long."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, ClassVar

from restate_node.types.options.object_store import ObjectStoreOptions
from restate_node.types.options.retry import RetryOptions
from restate_node.types.options.settings import (
    DAY_MS,
    HOUR_MS,
    MINUTE_MS,
    SECOND_MS,
    duration,
    reloaded,
    table,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupOptions(ObjectStoreOptions):
    """The continuous backup of the cluster."""

    TABLE: ClassVar[str] = "backup"

    upload_interval_ms: Annotated[
        int, reloaded(duration("How often new log records are uploaded.", minimum=100))
    ] = 5 * SECOND_MS
    full_interval_ms: Annotated[
        int, reloaded(duration("How often a full backup is taken.", minimum=SECOND_MS))
    ] = DAY_MS
    replay_ms_max: Annotated[
        int,
        reloaded(
            duration(
                "How long a restore of the newest time may replay records. A busy cluster takes "
                "extra full backups for that; 0 takes none.",
                "max-replay-time",
                minimum=0,
            )
        ),
    ] = 10 * MINUTE_MS
    verify_interval_ms: Annotated[
        int,
        reloaded(
            duration("How often the cluster verifies its newest backup; 0 is never.", minimum=0)
        ),
    ] = DAY_MS
    retention_ms: Annotated[
        int,
        reloaded(duration("How far back a restore can go. Older files are deleted.", minimum=0)),
    ] = 7 * DAY_MS
    trim_wait_ms_max: Annotated[
        int,
        reloaded(
            duration(
                "How long trimming waits for an upload. After that, the backup gets a gap.",
                "max-trim-wait",
                minimum=0,
            )
        ),
    ] = HOUR_MS
    object_store_retry_policy: Annotated[
        RetryOptions, table("The retry policy of a request to the object store.")
    ] = field(default_factory=lambda: RetryOptions(attempts_max=5, interval_max_ms=2 * SECOND_MS))
