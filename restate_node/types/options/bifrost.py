"""The table `[bifrost]`: the log."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from restate_node.types.options.choices import LogProvider
from restate_node.types.options.networking import MESSAGE_LIMIT_KEY
from restate_node.types.options.settings import (
    MEBIBYTE,
    SECOND_MS,
    choice,
    count,
    duration,
    flag,
    size,
    table,
)

NODESET_SIZE_MAX = 128


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicatedLogletOptions:
    """The replicated kind of log segment."""

    default_nodeset_size: Annotated[
        int, count("Log servers per segment; 0 chooses by replication.", maximum=NODESET_SIZE_MAX)
    ] = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BifrostOptions:
    """The log: chains of segments, appends, reads."""

    default_provider: Annotated[
        LogProvider, choice("Where a new cluster keeps its logs.", LogProvider)
    ] = LogProvider.REPLICATED
    append_retry_min_interval_ms: Annotated[int, duration("Shortest pause between attempts.")] = 10
    append_retry_max_interval_ms: Annotated[int, duration("Longest pause between attempts.")] = (
        SECOND_MS
    )
    record_cache_memory_size_bytes: Annotated[
        int, size("Memory for records that readers may need soon. 0 disables it.", minimum=0)
    ] = 64 * MEBIBYTE
    record_size_limit_bytes: Annotated[
        int, size("Largest record; more than 128MiB counts as 128MiB.", follows=MESSAGE_LIMIT_KEY)
    ] = 32 * MEBIBYTE
    disable_auto_improvement: Annotated[
        bool, flag("Leave running segments where they are, even if a better place exists.")
    ] = False
    replicated_loglet: Annotated[
        ReplicatedLogletOptions, table("The replicated kind of log segment.")
    ] = field(default_factory=ReplicatedLogletOptions)
