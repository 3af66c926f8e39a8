"""The table `[log-server]`: the log store."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from restate_node.types.options.settings import HOUR_MS, duration, flag


@dataclass(frozen=True, slots=True, kw_only=True)
class LogServerOptions:
    """The store of log records."""

    repair_after_data_loss: Annotated[
        bool,
        flag(
            "After any loss of data, a log server stays up and waits for `restatectl "
            "replicated-loglet repair`. false: only with an empty disk, at its former address."
        ),
    ] = False
    scrub_interval_ms: Annotated[
        int,
        duration(
            "The pause between two slow reads of all records, which find corruption. 0: only after "
            "another read has found corruption.",
            minimum=0,
        ),
    ] = HOUR_MS
    rocksdb_disable_direct_io_for_flush_and_compactions: Annotated[
        bool, flag("Write all files through the page cache, even if the disk supports direct I/O.")
    ] = False
