"""The table `[metadata-server]`: the timing of Raft."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from restate_node.types.options.settings import count, duration, flag


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataServerOptions:
    """The Raft group that holds cluster metadata."""

    auto_join: Annotated[bool, flag("A new metadata server asks to become a voter by itself.")] = (
        True
    )
    request_queue_length: Annotated[int, count("Requests that may wait.", minimum=1)] = 32
    raft_tick_interval_ms: Annotated[int, duration("Length of one Raft tick.")] = 100
    raft_election_ticks: Annotated[
        int,
        count("Ticks without a leader before an election.", "raft-election-tick", minimum=2),
    ] = 10
    raft_heartbeat_ticks: Annotated[
        int,
        count("Ticks between two heartbeats of the leader.", "raft-heartbeat-tick", minimum=1),
    ] = 2
    log_trim_threshold: Annotated[
        int,
        count(
            "Entries after which the server takes a snapshot and trims the Raft log. After large "
            "entries it does so earlier."
        ),
    ] = 1000
