"""One seed: a fault of the network lasts for up to minutes, while clients call all nodes.

    all serve ─▶ the fault, with transfers and rounds of calls: G1 to G3 ─▶ it ends ─▶ idle: check

G4  after the fault, all nodes serve again, and each acknowledged transfer is booked once
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Final

from restate_node.node.node import Node
from restate_node.node.serving.ingress_api import cut_off
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Patch
from restate_node.sim.faults.rollback import revert_running
from restate_node.sim.history.timeline import Sink
from restate_node.sim.links.checker import NodeAnswers, Round, violations
from restate_node.sim.links.faults import NetworkFault, plan_fault
from restate_node.sim.restoring.bank import Bank, idle_stores
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import ConditionTimeout, Site, SiteOptions, until
from restate_node.sim.runner import run_to_end
from restate_node.sim.scenario import Scenario
from restate_node.sim.workloads.state_writes import write_to
from restate_node.types.options.backup import BackupOptions
from restate_node.types.partitions import Partition

ROUND_SECONDS: Final = 5
CALL_SECONDS_MAX: Final = 4.0
SLOW_CALL_SECONDS_MAX: Final = 10.0
"""How long a call may take over links that are poor, but work."""
LARGE_CALL_BYTES: Final = 9_500
SETTLING_SECONDS: Final = 15.0
"""How long a new cluster gets to widen its nodesets, and to spread its leaders."""
RECOVERY_SECONDS_MAX: Final = 45.0
TRANSFER_PAUSE_SECONDS: Final = 3.0


@dataclass(frozen=True, slots=True)
class LinksResult:
    """The result of a run. Without findings, all invariants hold."""

    findings: tuple[str, ...]
    fault: NetworkFault
    rounds: Sequence[Round]


class _LinksRun(HarnessRun):
    progress_code = "G4"

    def __init__(self, loop: SimLoop, sink: Sink | None, fault: NetworkFault | None) -> None:
        super().__init__(loop, sink)
        self.fault = fault = fault or plan_fault(self.rng)
        self.rounds: Sequence[Round] = ()
        machines = (*fault.hosts, *fault.members)
        self._options = SiteOptions(
            machines,
            len(machines),
            BackupOptions(),
            Scenario(replacement_delay_ms=None),
            members=fault.members,
            copies=len(fault.hosts) // 2 + 1,
        )

    def patches(self) -> Sequence[Patch]:
        return ()

    def logged(self, who: str, level: str, text: str) -> None:
        super().logged(who, "excused" if self._site.world.is_excused(who) else level, text)

    async def play(self) -> None:
        site = self._site = Site(self.loop, self._options, self._recorder, self.findings.append)
        for host in self.fault.hosts:
            site.world.start(host)
        await until(lambda: len(site.world.lives) == len(self.fault.hosts), "the hosts start")
        site.start()
        bank = Bank(site, self.loop.streams.stream("bank"), self.findings)
        await until(lambda: site.has_replicas(self._options.copies), "the cluster starts")
        await bank.open(site)
        await self._until_all_serve()
        await asyncio.sleep(SETTLING_SECONDS)
        busy = asyncio.ensure_future(bank.keep_busy(site, TRANSFER_PAUSE_SECONDS))
        epochs, striking = self._epochs(), asyncio.ensure_future(self._strike())
        times = range(ROUND_SECONDS, int(self.fault.seconds), ROUND_SECONDS)
        self.rounds = await asyncio.gather(*(self._round(at, epochs) for at in times))
        self.findings += violations(self.rounds, is_harmless=self.fault.is_harmless)
        busy.cancel()
        striking.cancel()
        site.world.heal()
        await self._until_all_serve()
        wrong = bank.wrong_bookings(await idle_stores(site), inf, inf)
        self.findings += [f"G4 violated: {text.partition(': ')[2]}" for text in wrong]

    async def _strike(self) -> None:
        fault, world = self.fault, self._site.world
        self.timeline.add(self.loop.time(), "nemesis", "fault", str(fault))
        if fault.reverted is not None:
            await revert_running(fault.reverted, world, self._site.release)
        if fault.restarted is not None:
            world.crash(fault.restarted, CrashKind.KILLED)
            world.heal()
        fault.begin(world.network)
        while fault.flaps is not None:
            await asyncio.sleep(fault.flaps[0])
            world.network.heal()
            await asyncio.sleep(fault.flaps[1])
            fault.begin(world.network)

    async def _round(self, at: float, epochs_before: int) -> Round:
        await asyncio.sleep(at)
        elections = self._epochs() - epochs_before
        return Round(at, await asyncio.gather(*map(self._call, self._options.hosts)), elections)

    async def _until_all_serve(self) -> None:
        deadline = self.loop.time() + RECOVERY_SECONDS_MAX
        while True:
            seen = await self._round(2, 0)
            nodes = [one for one in seen.nodes if not self._site.world.is_excused(one.node)]
            if not (left := [one.node for one in nodes if one.unserved or not one.is_healthy]):
                return
            if self.loop.time() > deadline:
                raise ConditionTimeout(f"without a fault, {left} do not serve")

    async def _call(self, machine: str) -> NodeAnswers:
        """Ask the health check, and call each partition if it passes."""
        host, _ = self.fault.members.get(machine, (machine, 1))
        life = self._site.world.machines[machine].life
        if life is None or cut_off(life.node) is not None:
            return NodeAnswers(machine, host, False, ())
        is_slow = self.fault.is_harmless
        filling = bytes(0 if is_slow else LARGE_CALL_BYTES)

        async def is_served(partition: Partition) -> bool:
            with suppress(TimeoutError):
                async with asyncio.timeout(SLOW_CALL_SECONDS_MAX if is_slow else CALL_SECONDS_MAX):
                    # The ingress also repeats a call whose connection has ended.
                    while not await write_to(life, life.node.parts.calls, partition, filling):
                        continue
                    return True
            return False

        async def unserved(node: Node) -> tuple[int, ...]:
            partitions = node.cache.partition_table.value.partitions
            served = await asyncio.gather(*map(is_served, partitions.values()))
            return tuple(number for number, ok in zip(partitions, served, strict=True) if not ok)

        return NodeAnswers(machine, host, True, await self._site.ask(machine, unserved))

    def _epochs(self) -> int:
        """The sum of the partitions' newest epochs."""
        newest: dict[int, int] = {}
        for life in self._site.world.lives:
            for leader in life.node.parts.membership.leaders.value.values():
                newest[leader.partition] = max(leader.epoch, newest.get(leader.partition, 0))
        return sum(newest.values())


def run_seed(
    seed: int,
    bug: Sequence[Patch] = (),
    sink: Sink | None = None,
    fault: NetworkFault | None = None,
) -> LinksResult:
    """Run one seed to its end. Without `fault`, the seed chooses one."""
    run = run_to_end(lambda loop: _LinksRun(loop, sink, fault), seed, bug)
    return LinksResult(run.first_findings(), run.fault, run.rounds)
