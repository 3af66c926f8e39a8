"""Good and bad histories for the checker of streams."""

from __future__ import annotations

from restate_node.sim.history.events import Event
from restate_node.sim.history.streams import StreamRead


def read(*words: str) -> list[Event]:
    """A reader of the part `a`, whose steps have returned 1 and 2. `-` is a reset."""
    events = tuple(("reset", "a", "") if word == "-" else ("chunk", "a", word) for word in words)
    return [StreamRead(1.0, "n1#1", "inv", events, (("a", "1"), ("b", ""), ("a", "2")))]


GOOD = {"P17": [read("1", "2"), read("1", "x", "-", "1", "2")]}
BAD = {"P17": [read(), read("1", "1", "2"), read("1", "x", "-", "2"), read("2", "1")]}
