"""The format of the data that nodes store and exchange. One number covers all of it.

Data that may outlive a release, or come from another one, contains its format: the data directory's
marker, records, partition stores, snapshots. Code that reads it calls `objection` first. A node
that finds a newer format stops with that message and changes nothing.

`protocol.cluster_format` explains when a new format is written, and how to add one.
"""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Final


class Format(IntEnum):
    """The formats, in order. A node that supports one supports all before it."""

    FIRST = 1
    """Release 0.1.0, and data without a format."""
    SECOND = 2
    """State patches wait in inboxes (`wal.PatchStateInTurn`). Frames and records may be larger than
    32 MiB, up to `types.log.records.RECORD_BYTES_MAX`. `AttachInvocation.random_seed`. Large
    results lie beside the rows of their invocations (`protocol.partition.large_results`), and
    values above 1 MiB come in pieces (`types.execution.large_values`). Calls have scopes and limit
    keys (`types.execution.scopes`). Invocations have a place in a trace
    (`types.execution.trace_context`). Rules and queues of flow control (`protocol.partition.flow`).
    Schedules (`types.execution.schedules`). Producers ingest batches, which may wait in backlogs
    (`protocol.partition.backlog_table`).
    """


HIGHEST_FORMAT: Final = max(Format)
"""The highest format that this release supports."""

_TOLD: Final = re.compile(r"[+.]format\.([0-9]{1,9})(?:\.|$)")


class NewerFormat(Exception):
    """This release must not touch the data. The node stops, and the text says which release to
    start.
    """


def format_of(binary_version: str | None) -> int:
    """The highest format that a node with that binary version understands."""
    told = _TOLD.search(binary_version or "")
    return int(told[1]) if told else int(Format.FIRST)


def objection(written: int, release: str | None = None) -> str | None:
    """Why a node of this release must not touch data of another release. None if it supports the
    format.
    """
    if written <= HIGHEST_FORMAT:
        return None
    writer = f"restate-node {release}" if release else "a newer release of restate-node"
    advice = f"restate-node {release} or newer" if release else "that release, or a newer one"
    return (
        f"format {written}, written by {writer}; this release understands formats up to "
        f"{int(HIGHEST_FORMAT)}: start {advice}"
    )
