"""Adds events to the history, and prints them in the timeline."""

from __future__ import annotations

import asyncio

from restate_node.sim.history.events import Event, History
from restate_node.sim.history.timeline import Timeline


class Recorder:
    """Clients, probes and the world record all events through it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, timeline: Timeline) -> None:
        self.history = History()
        self.timeline = timeline
        self._loop = loop
        self._numbers = 0

    def now(self) -> float:
        return self._loop.time()

    def add(self, event: Event) -> None:
        """Add an event to the history, and print it in the timeline."""
        self.history.add(event)
        self.timeline.add(event.at, *event.line())

    def next_number(self) -> int:
        """A number for a new reader or call, unique in the run."""
        self._numbers += 1
        return self._numbers
