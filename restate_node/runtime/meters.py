"""The metrics that the components of one node record: counters and summaries.

    meters.counts[metrics.ATTEMPTS, "started", partition] += 1
    meters.summaries[metrics.ATTEMPT_DURATION].observe(seconds)

They are plain dictionaries, for the event loop only. Each node has its own, because the simulator
runs several nodes in a process. State that exists anyway is not recorded: `node.serving.metrics`
reads it for each scrape.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from restate_node.runtime.summary import Distribution, Summary
from restate_node.types.monitoring.metric import Series

Readings: TypeAlias = Iterator[tuple[Series, float | Distribution]]

NAMES_MAX: Final = 500
OTHER: Final = "(other)"
"""The label for all names beyond the limit. No service or handler can have this name."""


class Meters:
    """The counters and summaries of a node. A series begins with its first event, unless
    `node.serving.initial_series` lists it.
    """

    def __init__(self) -> None:
        self.counts = defaultdict[Series, int](int)
        self.summaries = defaultdict[Series, Summary](Summary)
        self.readers: list[Callable[[], Readings]] = []
        """Called for each scrape, for components that the node itself does not know."""
        self.samplers: list[Callable[[], None]] = []
        """Callbacks that sample values, called once a second."""
        self._services: set[str] = set()
        self._handlers: set[tuple[str, str]] = set()

    def service(self, name: str) -> str:
        """The metric label for a service: its name, or `OTHER` beyond `NAMES_MAX` services.

        Users choose these names, so the number of labels needs a bound.
        """
        if name not in self._services:
            if len(self._services) >= NAMES_MAX:
                return OTHER
            self._services.add(name)
        return name

    def handler(self, service: str, handler: str) -> tuple[str, str]:
        """The metric labels for a service and its handler: `OTHER` beyond `NAMES_MAX` handlers."""
        names = service, handler
        if names not in self._handlers:
            if len(self._handlers) >= NAMES_MAX:
                return OTHER, OTHER
            self._handlers.add(names)
        return names
