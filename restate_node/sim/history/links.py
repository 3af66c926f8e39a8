"""Events of a history about a cut link that is the only fault. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event


class CutLinkCallStarted(Event, frozen=True):
    """A client at one end of the cut link calls a partition.

    The nodes have had time to notice the cut.
    """

    process: str
    call: int
    partition: int


class CutLinkCallCommitted(Event, frozen=True):
    """The write of a call that `CutLinkCallStarted` announced is committed."""

    process: str
    call: int
