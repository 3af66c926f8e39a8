"""Events of a history about streams. See `history`."""

from __future__ import annotations

from restate_node.sim.history.events import Event, Line


class StreamRead(Event, frozen=True):
    """A reader has reached the end of the stream of an invocation that has succeeded.

    `events` are the chunks and resets that it read, as kind, part and text. `output` has the part
    and the text of each step's result.
    """

    node: str
    invocation: str
    events: tuple[tuple[str, str, str], ...]
    output: tuple[tuple[str, str], ...]

    def line(self) -> Line:
        return self.node, "stream", f"{self.invocation} has ended after {len(self.events)} events"
