"""Schedules, as logs and partitions store them. A schedule calls a handler at certain *moments*.

    Schedule ─ Timing ─▶ moments ─ catch-up, overlap ─▶ runs: ordinary invocations

One partition keeps all schedules: the one that owns `SCHEDULES_KEY`. `Update` and `PreviousRun`
belong to format 3, and the rest to format 2. `types.execution.schedule_models` has what users
write and read.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import IntEnum
from typing import Any, Final, Literal, TypeAlias

import msgspec
from msgspec.structs import replace

from restate_node.types.execution.invocations import InvocationLimits, RawInvocationId
from restate_node.types.execution.targets import Target
from restate_node.types.ids import PartitionId
from restate_node.types.texts.timestamps import LAST_MS

SCHEDULES_KEY: Final = 0
TICKET_BITS: Final = 64
UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

Overlap: TypeAlias = Literal["skip", "queue", "allow", "cancel"]
"""What happens at a moment if the previous run has not ended."""
CatchUp: TypeAlias = Literal["none", "last", "all"]
"""Which of the missed moments get a run."""


def utc_of(unix_ms: int) -> datetime:
    """Convert to a time in UTC. Exact up to the year 9999, because no float is involved."""
    return UNIX_EPOCH + timedelta(milliseconds=min(unix_ms, LAST_MS))


def unix_ms_of(time: datetime) -> int:
    """Convert to Unix milliseconds. The time MUST have a zone."""
    return (time - UNIX_EPOCH) // timedelta(milliseconds=1)


class _StrictStruct(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Rejects unknown fields: replicas that ignored one would differ."""


class Timing(_StrictStruct, frozen=True):
    """When a schedule runs."""

    rule: str | int
    """A cron expression, or an interval in milliseconds."""
    time_zone: str = "UTC"
    start_ms: int | None = None
    end_ms: int | None = None
    jitter_ms: int = 0
    catch_up: CatchUp = "last"

    def has_moments_of(self, other: Timing) -> bool:
        """Whether both timings fire at the same times; their jitter and catch-up may differ."""
        return other == replace(self, jitter_ms=other.jitter_ms, catch_up=other.catch_up)


class Schedule(_StrictStruct, frozen=True):
    """A schedule as its user has defined it: when to call which handler, with which argument."""

    name: str
    timing: Timing
    target: Target
    argument: bytes = b""
    overlap: Overlap = "skip"
    limit_key: str | None = None


class FireTime(_StrictStruct, frozen=True):
    """A time `at_ms` at which a schedule fires, and `due_ms`, the same time plus jitter."""

    at_ms: int
    due_ms: int


class Run(_StrictStruct, frozen=True):
    """One run of a schedule, for the time `at_ms`. A manual run has its request's `ticket`."""

    at_ms: int
    ticket: int | None = None


@dataclass(frozen=True, slots=True)
class PreviousRun:
    """A run of a schedule that started before an `Update` changed the schedule's target.

    It keeps its invocation id, which no longer follows from the schedule. It is stored as a map,
    which distinguishes it from a `Run`.
    """

    at_ms: int
    ticket: int | None
    invocation: RawInvocationId


class ScheduleRecord(_StrictStruct, frozen=True):
    """A schedule and its progress."""

    schedule: Schedule
    retention: InvocationLimits
    next: FireTime | None
    """The next moment, later than all that had a run. None after the last moment."""
    timer_number: int = 0
    """Changes when the timer is removed, or its step is outdated: the leader proposes each key of a
    timer only once.
    """
    is_paused: bool = False
    problem: str | None = None
    """Why the leader has paused the schedule."""
    last: Run | PreviousRun | None = None
    running: RawInvocationId | None = None
    """The invocation of the last run, until it ends."""
    queue: tuple[Run, ...] = ()
    requested: tuple[Run | PreviousRun, ...] = ()
    """The latest runs that operators asked for. A repeated request finds its run here."""
    started_count: int = 0
    skipped_count: int = 0

    def with_(self, **changes: Any) -> ScheduleRecord:
        """A copy with these fields changed."""
        return replace(self, **changes)

    @property
    def reached_ms(self) -> int:
        """The latest fire time for which a run has started or is queued."""
        return max((run.at_ms for run in (self.last, *self.queue) if run is not None), default=0)


# ---------------------------------------------------------------- changes


class Create(_StrictStruct, frozen=True, tag=0):
    """Add the schedule, unless its name is taken."""

    schedule: Schedule
    retention: InvocationLimits
    first: FireTime


class Pause(_StrictStruct, frozen=True, tag=1):
    """Pause the schedule, so that it starts no more runs."""


class Resume(_StrictStruct, frozen=True, tag=2):
    """Resume a paused schedule at the fire time `next`, which was computed for `timing`."""

    timing: Timing
    next: FireTime | None


class Delete(_StrictStruct, frozen=True, tag=3):
    """Remove the schedule. Its invocations continue."""


class RunNow(_StrictStruct, frozen=True, tag=4):
    """Add one extra run of the schedule now."""


class Update(_StrictStruct, frozen=True, tag=5):
    """Replace the definition. The old timing holds up to `at_ms`, and the new one from `first`."""

    schedule: Schedule
    retention: InvocationLimits
    at_ms: int
    first: FireTime | None
    keeps_moments: bool = False
    """Whether the update keeps the moments of the definition that the caller has read. The caller
    has then not looked for missed moments."""


class Detach(_StrictStruct, frozen=True, tag=6):
    """Let the schedule continue as if its running invocation `run` had ended."""

    run: RawInvocationId


class ConditionalUpdate(_StrictStruct, frozen=True, tag=7):
    """Apply the update only if the definition is still the one that the caller has read."""

    expected: Schedule
    update: Update


Change: TypeAlias = Create | Pause | Resume | Delete | RunNow | Update | Detach | ConditionalUpdate


class ChangeStatus(IntEnum):
    """The result of a change."""

    DONE = 0
    ALREADY = 1
    NOT_FOUND = 2
    DIFFERS = 3
    """Another schedule has this name."""
    BUSY = 4
    """The previous run has not ended, and the new one cannot wait."""
    OVERTAKEN = 5
    """A run or another update came between the caller's read and its update. Compute it again."""


# ---------------------------------------------------------------- messages to the leader


class SubmitScheduleChange(msgspec.Struct, frozen=True, array_like=True):
    """Ask the leader to change a schedule. Safe to repeat with the same ticket, a random number."""

    partition: PartitionId
    ticket: int
    name: str
    change: Change


class ScheduleChanged(msgspec.Struct, frozen=True, array_like=True):
    """The answer to SubmitScheduleChange, and the effect of its record."""

    ticket: int
    status: ChangeStatus
    record: ScheduleRecord | None


class ReadSchedules(msgspec.Struct, frozen=True, array_like=True):
    """Schedules in the order of their names, from `first` on."""

    partition: PartitionId
    first: str
    rows_max: int


class ScheduleRecords(msgspec.Struct, frozen=True, array_like=True):
    """The answer to ReadSchedules. `following` is the first name that is not in it."""

    records: list[ScheduleRecord]
    following: str | None
