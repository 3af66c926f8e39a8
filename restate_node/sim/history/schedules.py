"""Events of a history about schedules. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event


class ScheduleConfirmed(Event, frozen=True):
    """An operator has created a schedule with these moments, in Unix seconds. `owed` are those that
    must run, whatever happens.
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
