"""Events of a history about schedules. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event


class ScheduleConfirmed(Event, frozen=True):
    """An operator has created a schedule that fires at `moments`, in Unix seconds.

    `owed` are the moments that must run, whatever happens.
    """

    schedule: str
    moments: range
    owed: range


class ScheduleFired(Event, frozen=True):
    """A replica has applied the call for a moment, even if an idempotency key made it harmless."""

    partition: int
    lsn: int
    schedule: str
    moment: int
