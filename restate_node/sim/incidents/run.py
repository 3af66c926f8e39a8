"""One incident, while clients call through a load balancer.

    all serve ─▶ the fault ─▶ the event ─▶ the fault ends ─▶ recovery ─▶ all steps end: count

Three calls begin each second. Most have a short step, and their clients wait for the result. Every
fourth has a long step.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Final, TypeAlias

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.node import Node
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Patch
from restate_node.sim.history.timeline import Sink
from restate_node.sim.incidents.faults import STOPPING, Event, Fault
from restate_node.sim.incidents.load_balancer import LoadBalancer
from restate_node.sim.links.faults import host_names
from restate_node.sim.restoring.bank import idle_stores
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import URL, NodeDied, Site, SiteOptions, until
from restate_node.sim.runner import run_to_end
from restate_node.sim.scenario import Scenario, SnapshotPolicy
from restate_node.sim.workloads.fake_endpoint import served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.workloads.registration import EXCLUSIVE, deployment_of
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.schema import Overrides, Schema
from restate_node.types.ids import LeaderEpoch, PartitionId, Version
from restate_node.types.messages.gossip import Leadership
from restate_node.types.options.backup import BackupOptions
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.wire.metadata_keys import SCHEMA_KEY
from restate_node.wire.schema import encode_schema

ADDRESS: Final = "http://steps:9080"
CALL_SECONDS_MAX: Final = 10.0
LONG_STEP_SECONDS: Final = 20
WARM_UP_SECONDS: Final = 12.0
EVENT_AFTER_SECONDS: Final = 10.0
RECOVERY_SECONDS: Final = 15.0
SITE: Final = SiteOptions(
    host_names(3),
    partitions=3,
    backup=BackupOptions(destination=URL),
    scenario=Scenario(SnapshotPolicy(every_ms=20_000), replacement_delay_ms=None),
)


_Term: TypeAlias = tuple[PartitionId, LeaderEpoch]


@dataclass(frozen=True, slots=True)
class IncidentResult:
    """What the clients and the service have seen."""

    calls: int
    failed: int
    """The calls that got an error, or no answer in ten seconds."""
    repeated: int
    """The further starts of steps. One is left out if the event has stopped the step's leader."""
    reports: frozenset[str]
    """The log lines and failed health checks of the nodes, from the fault on."""
    findings: tuple[str, ...]


class _IncidentRun(HarnessRun):
    progress_code = "G4"

    def __init__(self, loop: SimLoop, sink: Sink | None, fault: Fault, event: Event) -> None:
        super().__init__(loop, sink)
        self._fault, self._event = fault, event
        self._site = Site(loop, SITE, self._recorder, self.findings.append)
        self._balancer = LoadBalancer(self._site)
        self._answers: list[bool] = []
        self._starts = Counter[str]()
        self._first_terms: dict[str, _Term] = {}
        self._stopped_terms: set[_Term] = set()
        self._lines: set[str] = set()

    def patches(self) -> Sequence[Patch]:
        return ()

    def logged(self, who: str, level: str, text: str) -> None:
        super().logged(who, level, text)
        self._lines.add(text)

    def result(self) -> IncidentResult:
        moved = {key for key, term in self._first_terms.items() if term in self._stopped_terms}
        repeated = sum(max(0, n - 1 - (key in moved)) for key, n in self._starts.items())
        reports = frozenset(self._lines | self._balancer.refusals)
        answers = self._answers
        return IncidentResult(
            len(answers), answers.count(False), repeated, reports, self.first_findings()
        )

    async def play(self) -> None:
        site = self._site
        site.world.services.serve(ADDRESS, served({"Steps/run": self._handle}))
        site.start()
        await until(lambda: site.has_replicas(SITE.copies), "the cluster starts")
        steps = deployment_of("dp_steps", ADDRESS, 7, {"Steps": {"run": EXCLUSIVE}}, Overrides())
        schema = encode_schema(Schema(Version(1), {"dp_steps": steps}))
        await site.update(SCHEMA_KEY, lambda blob: None if blob else schema)
        await until(lambda: all(map(_knows_service, site.world.lives)), "nodes learn the service")
        checking = asyncio.ensure_future(self._balancer.run())
        async with asyncio.TaskGroup() as calls:
            calling = calls.create_task(self._keep_calling(calls))
            await asyncio.sleep(WARM_UP_SECONDS)
            self._lines.clear()
            await asyncio.gather(self._strike(), self._interrupt())
            await asyncio.sleep(RECOVERY_SECONDS)
            calling.cancel()
        checking.cancel()
        await idle_stores(site)

    async def _strike(self) -> None:
        self.timeline.add(self.loop.time(), "nemesis", "fault", "begins")
        await self._fault(self._site, self.loop.streams.stream("fault"))
        self.timeline.add(self.loop.time(), "nemesis", "fault", "ends")
        self._site.world.heal()

    async def _interrupt(self) -> None:
        host = self.rng.choice(self._site.world.hosts)
        await asyncio.sleep(EVENT_AFTER_SECONDS)
        self.timeline.add(self.loop.time(), "nemesis", "event", host)
        if self._event in STOPPING:
            own = (life.node.cache.me for life in self._site.world.lives if life.host == host)
            me = next(own, None)
            self._stopped_terms = {_term(one) for one in self._leaderships() if one.node == me}
        await self._event(self._site, self.rng, host)

    def _leaderships(self) -> list[Leadership]:
        views = (life.node.parts.membership.leaders.value for life in self._site.world.lives)
        return [leadership for view in views for leadership in view.values()]

    def _term_of(self, key: str) -> _Term:
        """The newest leadership term of the key's partition."""
        table = self._site.world.lives[0].node.cache.partition_table.value
        partition = table.partition_of(partition_key_of_key(key))
        assert partition is not None, "the table covers all keys"
        return max(_term(one) for one in self._leaderships() if one.partition == partition.id)

    async def _handle(self, ctx: SdkContext) -> bytes:
        key, seconds = ctx.argument.decode().split()

        async def step() -> bytes:
            self._starts[key] += 1
            self._first_terms.setdefault(key, self._term_of(key))
            return await asyncio.sleep(int(seconds), b"")

        await ctx.run(step)
        return b""

    async def _keep_calling(self, calls: asyncio.TaskGroup) -> None:
        for number in count():
            seconds = 0 if number % 4 else LONG_STEP_SECONDS
            calls.create_task(self._call(f"k{number}", seconds))
            await asyncio.sleep(1 / 3)

    async def _call(self, key: str, seconds: int) -> None:
        async def submit(node: Node) -> bool:
            handler = node.cache.schema.value.handler("Steps", "run")
            assert handler is not None, "the service is registered"
            client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
            request = CallRequest(handler, key, f"{key} {seconds}".encode())
            with suppress(LeaderTimeout):  # Here, because the caller may have been cancelled.
                await client.submit(client.invocation(request), wait=not seconds)
                return True
            return False

        is_answered, host = False, self._balancer.next_host()
        with suppress(TimeoutError, NodeDied):
            async with asyncio.timeout(CALL_SECONDS_MAX):
                is_answered = host is not None and await self._site.ask(host, submit)
        self._answers.append(is_answered)
        if not is_answered:
            self.timeline.add(self.loop.time(), "client", "failed", f"{key} through {host}")


def _term(leadership: Leadership) -> _Term:
    return leadership.partition, leadership.epoch


def _knows_service(life: NodeIncarnation) -> bool:
    return bool(life.node.cache.schema.value.deployments)


def run_incident(
    seed: int, fault: Fault, event: Event, bug: Sequence[Patch] = (), sink: Sink | None = None
) -> IncidentResult:
    """Run one incident to its end. The seed chooses the host of the event."""
    return run_to_end(lambda loop: _IncidentRun(loop, sink, fault, event), seed, bug).result()
