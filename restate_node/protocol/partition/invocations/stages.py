"""The stages of an invocation: what each is called, and which may follow it.

              ┌─────────┐ due  ┌───────┐ key is free  ┌───────┐  ends   ┌─────────┐
    call ───▶ │SCHEDULED├─────▶│INBOXED├─────────────▶│INVOKED├────────▶│COMPLETED│─▶ deleted
              └─────────┘      └───────┘              └─┬───▲─┘         └─────────┘
                                         waits, fails,  │   │ at once, or
                                         or is paused   ▼   │ in a scope when it has slots
                                 ┌───────────────────┐    ┌─┴───┐
                                 │SUSPENDED, PAUSED  ├───▶│READY│
                                 └───────────────────┘    └─────┘
                                          notified, or resumed

An operator can end an invocation in every stage. In a scope, each way to INVOKED leads through a
queue (`flow.scheduler`), where the invocation has a *phase*. It waits there as INBOXED before its
first run, and as READY later. Without a scope, it skips READY. The stop of a caller
sends its waiting calls back to SCHEDULED.

`lifecycle.move` takes each step, and checks it against `STAGES`.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import msgspec


class Stage(IntEnum):
    """The stage of an invocation. The numbers are stored in rows, so they never change."""

    SCHEDULED = 0
    INBOXED = 1
    INVOKED = 2
    SUSPENDED = 3
    PAUSED = 4
    COMPLETED = 5
    READY = 6
    """The invocation has begun in a scope, and waits for slots or for its next attempt. Since
    format 2."""


class Phase(IntEnum):
    """The phase of an invocation in a scope's queue.

    The numbers are stored in rows, so they never change.
    """

    DELAYED = 0
    LOCKED_OUT = 1
    """Another invocation holds the key of its object."""
    IN_LINE = 2
    RUNNING = 3
    """The invocation holds slots only in this phase."""
    BACKING_OFF = 4
    SUSPENDED = 5
    PAUSED = 6
    FINISHED = 7


class StageSpec(msgspec.Struct, frozen=True):
    """The properties of one invocation stage: its names in SQL, queue phases and successors."""

    text: str
    """The status in sys_invocation_status."""
    statuses: tuple[str, ...]
    """The statuses in sys_invocation. The first holds unless the leader's invoker knows better."""
    queue_text: str
    """The stage in the tables about queues."""
    phases: tuple[Phase, ...]
    successors: tuple[Stage, ...]


_SCHEDULED, _INBOXED, _INVOKED, _SUSPENDED, _PAUSED, _COMPLETED, _READY = Stage

STAGES: Final = {
    _SCHEDULED: StageSpec(
        "scheduled", ("scheduled",), "inbox", (Phase.DELAYED,), (_INBOXED, _INVOKED, _COMPLETED)
    ),
    _INBOXED: StageSpec(
        "inboxed",
        ("pending",),
        "inbox",
        (Phase.LOCKED_OUT, Phase.IN_LINE),
        (_SCHEDULED, _INBOXED, _INVOKED, _COMPLETED),
    ),
    _INVOKED: StageSpec(
        "invoked",
        ("ready", "running", "backing-off"),
        "running",
        (Phase.RUNNING,),
        (_SCHEDULED, _INVOKED, _SUSPENDED, _PAUSED, _READY, _COMPLETED),
    ),
    _SUSPENDED: StageSpec(
        "suspended",
        ("suspended",),
        "suspended",
        (Phase.SUSPENDED,),
        (_INVOKED, _READY, _PAUSED, _COMPLETED),
    ),
    _PAUSED: StageSpec(
        "paused", ("paused",), "paused", (Phase.PAUSED,), (_INVOKED, _READY, _COMPLETED)
    ),
    _READY: StageSpec(
        "invoked",
        ("ready",),
        "inbox",
        (Phase.IN_LINE, Phase.BACKING_OFF),
        (_READY, _INVOKED, _PAUSED, _COMPLETED),
    ),
    _COMPLETED: StageSpec("completed", ("completed",), "finished", (Phase.FINISHED,), ()),
}
