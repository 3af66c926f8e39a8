"""One seed: three hosts with up to three members each keep two copies, and lose a host for good.

    members join ─▶ transfers, faults ─▶ a member retires? ─▶ a host is lost ─▶ idle: check
                 ─▶ the host retires ─▶ idle: check

W1  no replica set and no open segment has two members of one host, and all segments span two hosts
W2  after the loss of a host, each acknowledged transfer is booked once on both accounts
W3  the other hosts then serve all partitions, and can retire the lost one with one command
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Final

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.node import Node
from restate_node.roles.admin.controller.epochs import read_epochs
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Patch
from restate_node.sim.history.timeline import Sink
from restate_node.sim.restoring.bank import Bank, idle_stores
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import ConditionTimeout, NodeDied, Site, SiteOptions, until
from restate_node.sim.runner import run_to_end
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.grpc_status import GrpcError
from restate_node.types.options.backup import BackupOptions
from restate_node.wire.pb.operator_pb2 import RetireNodeRequest, RetireNodeResponse

HOSTS: Final = ("a", "b", "c")
COPIES: Final = 2
FAULTS: Final = 2
FAULT_SECONDS_MAX: Final = 2.0
TRANSFER_PAUSE_SECONDS: Final = 0.25
STEP_SECONDS: Final = 0.3
STEPS_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class HostsResult:
    """The result of a run. Without findings, all invariants hold."""

    findings: tuple[str, ...]
    members: int
    transfers: int


class _HostsRun(HarnessRun):
    """One simulation run with hosts that have several members.

    Each member is a simulated machine: `a`, `a2` and `a3` share the host `a`.
    """

    progress_code = "W3"

    def __init__(self, loop: SimLoop, sink: Sink | None) -> None:
        super().__init__(loop, sink)
        sizes = zip(HOSTS, (self.rng.randint(least, 3) for least in (2, 1, 1)), strict=True)
        self._further = {f"{h}{n}": (h, n) for h, size in sizes for n in range(2, size + 1)}
        self.machines = [*HOSTS, *self._further]
        self.member_count = len(self.machines)
        partitions = self.rng.choice((4, 6))
        options = SiteOptions(
            tuple(self.machines), partitions, BackupOptions(), members=self._further
        )
        self._site = Site(loop, options, self._recorder, self.findings.append)
        self._world = self._site.world
        self._ids: dict[str, PlainNodeId] = {}
        self.bank = Bank(self._site, loop.streams.stream("bank"), self.findings)

    async def play(self) -> None:
        await self._start()
        busy = asyncio.ensure_future(self.bank.keep_busy(self._site, TRANSFER_PAUSE_SECONDS))
        for _ in range(FAULTS):
            await self._strike()
        if self.rng.random() < 0.5:
            await self._retire(self.rng.choice(sorted(self._further)))
        await self._check_places()
        await asyncio.sleep(self.rng.uniform(0, FAULT_SECONDS_MAX))
        lost = self.rng.choice(HOSTS)
        for machine in self._members_of(lost):
            self._world.crash(machine, CrashKind.POWER_LOST)
        await asyncio.sleep(self.rng.uniform(0, FAULT_SECONDS_MAX))
        busy.cancel()
        await self._check_bookings()
        await self._retire(lost)
        await self._check_places()
        await self._check_bookings()

    async def _start(self) -> None:
        world = self._world
        for host in HOSTS:
            world.start(host)
        await until(lambda: len(world.lives) == len(HOSTS), "the first members start")
        await asyncio.sleep(self.rng.choice((0, 0, 3)))  # The partitions must then move.
        for machine in self._further:
            world.start(machine)
        await until(lambda: self._site.has_replicas(COPIES), "the cluster starts")
        self._ids = {life.host: me.id for life in world.lives if (me := life.node.cache.me)}
        await self.bank.open(self._site)

    def _members_of(self, machine: str) -> list[str]:
        """The members that end together with `machine`, including itself."""
        return [one for one in self.machines if one.startswith(machine)]

    async def _strike(self) -> None:
        """Take a further member or a whole host down for a while."""
        await asyncio.sleep(self.rng.uniform(0, FAULT_SECONDS_MAX))
        victims, death = (
            self._members_of(self.rng.choice(self.machines)),
            self.rng.choice(list(CrashKind)),
        )
        self.timeline.add(self.loop.time(), "nemesis", "fault", f"{death.value} {victims}")
        for machine in victims:
            self._world.crash(machine, death)
        await asyncio.sleep(self.rng.uniform(0, FAULT_SECONDS_MAX))
        self._world.heal()
        await until(lambda: self._site.has_replicas(COPIES), "the cluster recovers")

    async def _retire(self, machine: str) -> None:
        """Retire a node, as `restatectl nodes retire` does."""
        request, answer = RetireNodeRequest(node=self._ids[machine]), None

        async def step(node: Node) -> RetireNodeResponse:
            assert node.parts.admin is not None, "a first member has all roles"
            return await node.parts.admin.retirements.retire_node(request)

        leaving = self._members_of(machine)
        for one in leaving:
            self._world.excuse(one, True)  # It ends when it is removed.
        for _ in range(STEPS_MAX):
            with suppress(GrpcError, NodeDied):
                answer = await self._site.ask(self._admin(), step)
                if all(one.name == "removal" for one in answer.steps):
                    for one in leaving:
                        self._world.crash(one, CrashKind.KILLED)
                if not answer.steps:
                    self.machines = [one for one in self.machines if one not in leaving]
                    return
            await asyncio.sleep(STEP_SECONDS)
        raise ConditionTimeout(f"{machine} does not retire: {answer}")

    def _admin(self) -> str:
        return next(life.host for life in self._world.lives if life.host in HOSTS)

    # ------------------------------------------------------------ checks

    async def _check_bookings(self) -> None:
        wrong = self.bank.wrong_bookings(await idle_stores(self._site), inf, inf)
        self.findings += [f"W2 violated: {text.partition(': ')[2]}" for text in wrong]

    async def _check_places(self) -> None:
        """Check that copies span hosts. The hosts come from the run, not from the product."""
        host_of = {node: machine[0] for machine, node in self._ids.items()}

        def check(what: str, nodes: Collection[PlainNodeId], hosts_min: int) -> None:
            if len({host_of[node] for node in nodes}) < hosts_min:
                hosts = [f"N{node} on {host_of[node]}" for node in nodes]
                self.findings.append(f"W1 violated: {what} has {', '.join(hosts)}")

        async def poll(node: Node) -> None:
            partitions = node.cache.partition_table.value.partitions
            for partition, epoch in (await read_epochs(node.client, partitions)).items():
                for replicas in filter(None, (epoch.placed, epoch.next)):
                    check(f"partition {partition}", replicas.replica_set, len(replicas.replica_set))
            for log, chain in node.cache.logs.value.chains.items():
                for segment in chain.replicated:
                    nodeset = segment.params.nodeset
                    check(f"log {log}", nodeset, len(nodeset) if segment is chain.tail else COPIES)

        for _ in range(STEPS_MAX):
            with suppress(MetadataError):
                return await self._site.ask(self._admin(), poll)
        raise ConditionTimeout("the metadata store does not answer")


def run_seed(seed: int, bug: Sequence[Patch] = (), sink: Sink | None = None) -> HostsResult:
    """Run one seed to its end."""
    run = run_to_end(lambda loop: _HostsRun(loop, sink), seed, bug)
    return HostsResult(run.first_findings(), run.member_count, len(run.bank.transfers))
