"""The bucket, the operator and the findings of a run with several clusters."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final

from restate_node.roles.worker.backup.archive import Archive
from restate_node.roles.worker.backup.verification import verify
from restate_node.roles.worker.backup.workspace import Workspace
from restate_node.roles.worker.store_jobs import StoreJobPool
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import SimLoop, SimulationFailed
from restate_node.runtime.simulated.patching import Patch
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Sink, Timeline
from restate_node.sim.restoring.site import URL, ConditionTimeout, Site, SiteOptions
from restate_node.sim.scenario import PollIntervals
from restate_node.types.archives.backups import Progress

PACE: Final = PollIntervals(flush=0.5, durability=0.3)
"""Short polling intervals, so that logs are trimmed within a second or two."""
FINDINGS_MAX: Final = 10


class Harness:
    """The bucket, operator and findings that simulator runs and single tests share."""

    def __init__(self, loop: SimLoop, sink: Sink | None = None) -> None:
        self.loop = loop
        self.findings: list[str] = []
        self.timeline = Timeline(loop.trace, sink)
        self.rng = loop.streams.stream("restoring")
        self.clock = SimClock(loop)
        self._recorder = Recorder(loop, self.timeline)
        self.operator = loop.boot("operator")

    def site(self, options: SiteOptions, beside: Site | None = None) -> Site:
        """Start the nodes of a cluster."""
        site = Site(self.loop, options, self._recorder, self.findings.append, beside)
        site.start()
        return site

    def logged(self, who: str, level: str, text: str) -> None:
        """Handle a log line of a node."""
        self.timeline.add(self.loop.time(), who, level, text)
        if level in ("error", "critical", "exception"):
            self.findings.append(f"{who} logged an ERROR: {text}")

    def archive(self, site: Site) -> Archive:
        """The backup, as an operator's machine reads it."""
        objects = site.world.bucket.mount(self.operator)
        return Archive(lambda url: (objects, url.rpartition("/")[2]), URL)

    async def problems(self, site: Site) -> list[str]:
        """The problems that `restatectl backup verify --from` finds in the backup."""
        return (await verify(self.archive(site), self.workspace(), self.clock.unix_ms())).problems

    def workspace(self) -> Workspace:
        """An empty directory on the operator's machine."""
        disk = SimDisk(SimVolume("operator", self.rng), self.operator)
        return Workspace(disk, "replay", Progress(), StoreJobPool(disk))


class HarnessRun(Harness, ABC):
    """The base of a whole run that uses a harness; see `Runnable`."""

    progress_code = "B4"
    """The invariant that is violated if the cluster does not reach a state in time."""

    @abstractmethod
    async def play(self) -> None:
        """Run the steps of the scenario. Raises ConditionTimeout."""

    async def main(self) -> None:
        try:
            await self.play()
        except ConditionTimeout as failure:
            # First, since repeated errors in the log could push it out of `first_findings`.
            self.findings.insert(0, f"{self.progress_code} violated: {failure}")

    def patches(self) -> Sequence[Patch]:
        return PACE.patches()

    def failed(self, error: SimulationFailed) -> None:
        self.findings.append(f"{type(error).__name__}: {error}")

    def first_findings(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(self.findings))[:FINDINGS_MAX]
