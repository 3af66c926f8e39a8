"""The format of the data that nodes store and exchange. One number covers all of it.

Data that may outlive a release, or come from another one, contains its format: the data directory's
marker, records, partition stores, snapshots. Code that reads it calls `objection` first. A node
that finds a newer format stops with that message and changes nothing.

`protocol.cluster_format` explains when a new format is written, and how to add one.
"""

from __future__ import annotations

import re
from enum import Enum, IntEnum, unique
from typing import Final


class Format(IntEnum):
    """The formats, in order. A node that supports one supports all before it."""

    FIRST = 1
    """Release 0.1.0, and data without a format."""
    SECOND = 2
    """Release 0.2.0."""
    THIRD = 3
    """Release 0.3.0."""
    FOURTH = 4
    """Release 0.4.0."""
    FIFTH = 5
    """Release 0.5.0."""
    SIXTH = 6
    """Release 0.6.0."""
    SEVENTH = 7
    """Release 0.7.0."""
    EIGHTH = 8
    """Release 0.8.0."""
    NINTH = 9
    """Release 0.9.0."""
    TENTH = 10
    """Release 0.10.0."""
    ELEVENTH = 11
    """Release 0.11.0."""


@unique
class Feature(Enum):
    """A feature that a data format has added. Nodes write it only when all know that format."""

    LARGE_RECORDS = Format.SECOND, "records and frames above 32 MiB (`types.log.records`)"
    LARGE_RESULTS = Format.SECOND, "results in rows of their own (`partition.rows.large_results`)"
    PIECES = Format.SECOND, "values above 1 MiB in pieces (`types.execution.large_values`)"
    ATTACH_BY_SEED = Format.SECOND, "`AttachInvocation.random_seed`"
    QUEUED_PATCHES = Format.SECOND, "state patches that wait in inboxes (`wal.EnqueueStatePatch`)"
    SCOPES = Format.SECOND, "scopes and limit keys (`types.execution.scopes`)"
    FLOW_CONTROL = Format.SECOND, "rules and queues (`protocol.partition.flow`)"
    SCHEDULES = Format.SECOND, "schedules (`types.execution.schedules`)"
    INGESTION = (
        Format.SECOND,
        "producers and their backlogs (`protocol.partition.rows.backlog_table`)",
    )
    TRACES = Format.SECOND, "the place of an invocation in a trace"
    SCHEDULE_UPDATES = Format.THIRD, "changes of a schedule in place (`schedules.Update`)"
    DAILY_RATES = Format.THIRD, "rates per day (`types.execution.rules.Period`)"
    COMPARISONS = Format.THIRD, "replicas compare their rows (`messages.comparisons`)"
    CHECKPOINTS = Format.THIRD, "replicas get stores from peers (`messages.checkpoints`)"
    MOVED_SEGMENTS = Format.THIRD, "ended segments change their nodesets (`log.segment_moves`)"
    DETOURS = Format.THIRD, "probes of links, and calls through a third node (`fabric.relay`)"
    FACTS = Format.THIRD, "nodes report facts for a diagnosis (`types.diagnosis.facts`)"
    BOOKMARKS = (
        Format.THIRD,
        "the last record of a producer (`protocol.partition.rows.bookmark_table`)",
    )
    HOLD = Format.THIRD, "a cluster that runs no handlers (`NodesConfiguration.held_since_ms`)"
    OPERATORS = (
        Format.THIRD,
        "who has acted on an invocation (`protocol.partition.invocations.operations`)",
    )
    BACKUPS = Format.THIRD, "backups, and clusters that were restored (`types.archives.backups`)"
    MEMBERS = Format.THIRD, "several nodes on one host count as one copy (`types.cluster.hosts`)"
    FAILURE_COUNTS = Format.FOURTH, "counts of failed attempts (`progress.COUNTS`)"
    REPLAYS = Format.FOURTH, "journals are read for replays, and moved (`messages.journals`)"
    READ_COPIES = Format.FOURTH, "leaders read the rows of their copies (`StoreCheckpoint.rows`)"
    LAZY_STATE = Format.FOURTH, "large objects are read lazily (`protocol.invocation.preload`)"
    DRILLS = Format.FOURTH, "leaders hash their rows for a drill (`messages.backups.HashStore`)"
    HOOKS = (
        Format.FOURTH,
        "events for the hooks of failures (`protocol.partition.invocations.incidents`)",
    )
    RESTARTS = Format.FOURTH, "links of restarts, and workflows under new keys (`wal.Restart`)"
    PASSED_EVENTS = Format.FIFTH, "hook events that go to the caller first (`wal.PropagateEvent`)"
    STOPS = (
        Format.FIFTH,
        "whether an invocation was killed or cancelled (`partition.invocations.stops`)",
    )
    BATCHES = Format.FIFTH, "operations that a batch applies once (`wal.ApplyBatchControl`)"
    OPEN_RESTARTS = Format.FIFTH, "restarts keep open commands, and check state (`kept_journal`)"
    CONNECTED_WORKERS = Format.FIFTH, "deployments at `connect://`, and relays (`worker_pool`)"
    LAST_WAITS = Format.FIFTH, "a record keeps its wait until the next entry (`lifecycle`)"
    STRANDING = Format.FIFTH, "pauses in versions without workers (`wal.PauseStranded`)"
    STREAMS = Format.FIFTH, "streams of invocations (`protocol.partition.rows.stream_table`)"
    SHORT_RETENTION = Format.FIFTH, "outcomes are hidden after a short retention (`lifecycle`)"
    STEP_LEASES = Format.SIXTH, "leases of workers on invocations (`worker_pool.leases`)"
    ADDRESS_CHECKS = Format.SIXTH, "nodes connect to a joining node (`protocol.addresses`)"
    VERSION_PINS = Format.SIXTH, "an application stays on one version (`protocol.workers.releases`)"
    ANNOUNCED_MISFITS = Format.SIXTH, "pauses of changed code reach hooks (`wal.PauseIncompatible`)"
    DETACHED_RUNS = Format.SIXTH, "a schedule stops waiting for a run (`schedules.Detach`)"
    STREAM_AMENDMENTS = Format.SIXTH, "retracted, incomplete and session text (`wal.AmendStream`)"
    STEP_STARTS = Format.SEVENTH, "a step has the time of its start (`ProposedEntry.held_ms`)"
    TRIAL_ATTEMPTS = Format.SEVENTH, "claims for trials, only of 0.7.0 (`worker_pool.relay`)"
    EARLY_SENDS = Format.NINTH, "jobs of tasks that are not registered yet (`types.execution.jobs`)"
    LARGE_PROBES = Format.NINTH, "probes above the size of a jumbo frame (`gossip.links`)"
    DEMOTIONS = Format.NINTH, "nodes with broken links give up their work (`gossip.demotion`)"
    RETRY_TIMES = Format.TENTH, "the due time of a long retry (`progress.RETRY_AT`)"
    CANCELLED_JOBS = Format.TENTH, "a cancelled job ends without a slot (`wal.EndCancelledJob`)"
    CONDITIONAL_UPDATES = (
        Format.ELEVENTH,
        "a schedule changes only if it is still as read (`schedules.ConditionalUpdate`)",
    )
    ATTEMPT_CAPS = Format.ELEVENTH, "an invocation's cap on attempts (`CappedRetention`)"

    def __init__(self, since: Format, _description: str) -> None:
        self.since = since


HIGHEST_FORMAT: Final = max(Format)
"""The highest format that this release supports."""

_IN_VERSION: Final = re.compile(r"[+.]format\.([0-9]{1,9})(?:\.|$)")


class UnsupportedFormat(Exception):
    """This release must not touch the data. The node stops, and the text says which release to
    start.
    """


def format_of(binary_version: str | None) -> int:
    """The highest format that a node with that binary version understands."""
    found = _IN_VERSION.search(binary_version or "")
    return int(found[1]) if found else int(Format.FIRST)


def release_of(binary_version: str | None) -> str:
    """The release of a node, for people.

    Nodes of 0.2.0 report 0.1.0, and are recognized by their format.
    """
    release = (binary_version or "0.1.0").partition("+")[0]
    return "0.2.0" if (release, format_of(binary_version)) == ("0.1.0", 2) else release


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
