"""What the cases need of a cluster, whichever system it is and whichever way it was started."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Protocol

from benchmarks.append.load import Submit


class WorldFailed(Exception):
    """There is nothing to measure, or a result is wrong; one line for people."""


class Log(Protocol):
    """One log. Each append is acknowledged with its position, and positions give the order."""

    @property
    def submit(self) -> Submit: ...

    def read(self, first: int) -> AsyncIterator[bytes]:
        """The bodies of the batches from this position to the end, in pieces of any size."""
        ...

    async def trim(self, before: int) -> None:
        """Delete the records below this position."""
        ...


class World(Protocol):
    """A cluster that can be appended to."""

    @property
    def description(self) -> str:
        """One line for people: what is measured."""
        ...

    @property
    def directory(self) -> Path | None:
        """On the disk of the cluster, for the baseline. None if that is not to be measured."""
        ...

    @property
    def process_ids(self) -> list[int]:
        """Processes of the nodes, as far as they run here."""
        ...

    async def logs(self, count: int) -> Sequence[Log]:
        """So many logs that take appends. A later call returns the same ones first."""
        ...
