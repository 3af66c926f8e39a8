"""Rolling updates of a second application under load, on a healthy cluster.

    a canary ─▶ its version ─▶ one that crash-loops ─▶ another good one ─▶ its undo

K7  no call waits for more than two seconds beside a healthy worker that has room and may run it

A call that has not started needs the newest version, or any while that is being rolled out. Others
need their version, or the newest if theirs has no worker left. After a crash, the time counts from
the end of the lease.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from math import inf
from typing import Final

from restate_node.client.api.client import IngressClient
from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.steps.attempt_runner import HandlerConfig
from restate_node.protocol.workers.leases import LEASE_S
from restate_node.runtime.simulated.hosts import CrashKind, SimClock
from restate_node.runtime.simulated.services import ServiceCall
from restate_node.sim.restoring.site import until
from restate_node.sim.workers.application import application_of
from restate_node.sim.workers.dialer import SimDialer
from restate_node.sim.workloads.fake_endpoint import served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.world import World
from restate_node.types.workers.link import ServeRequest

REPLICAS: Final = 3
SLOTS: Final = 1
STEP_SECONDS: Final = 0.8
CALL_PAUSE_SECONDS: Final = 0.5
"""The pause between two calls. It is so short that one worker cannot carry the load."""
SLEEP_SECONDS: Final = (0.0, 0.0, 3.0)
READY_SECONDS: Final = (0.3, 1.0, 5.0)
CANARY_SECONDS: Final = 6.0
WAIT_SECONDS_MAX: Final = 2.0
SAMPLE_SECONDS: Final = 0.1
_SERVICES: Final = ({"name": "Quotes", "ty": "SERVICE", "handlers": [{"name": "get"}]},)


@dataclass(slots=True)
class _QuoteService:
    """The state of one call, which runs a step and often a sleep."""

    sleep_s: float
    ready_s: float
    """The time from which the call only waits for a worker."""
    pod: _Pod | None = None
    waited_s: float = 0.0


class _Pod:
    """One worker process in a rolling update. Without a version, it only makes calls."""

    def __init__(self, run: RolloutScenario, host: str, version: str | None) -> None:
        self._run = run
        self.version = version
        self.attempts = 0
        self.life = run.world.loop.boot(host)
        nodes = run.rng.sample(run.world.hosts, len(run.world.hosts))
        dialer = SimDialer(run.world.network, self.life, nodes, "quotes")
        handlers = HandlerConfig(
            application_of(_SERVICES, self._invoke), ServeRequest(version, SLOTS)
        )
        self.link = self.life.context.copy().run(
            ReconnectingClient, dialer, handlers if version else None
        )

    async def _invoke(self, call: ServiceCall) -> None:
        self.attempts += 1
        try:
            await served({"Quotes/get": self._get}, lambda _invocation, _reason: None)(call)
        finally:
            self.attempts -= 1

    async def _get(self, ctx: SdkContext) -> bytes:
        call = self._run.calls[int(ctx.argument)]

        async def step() -> bytes:
            call.pod = self
            call.waited_s = 0.0
            call.ready_s = self._run.world.loop.time() + STEP_SECONDS + call.sleep_s
            await asyncio.sleep(STEP_SECONDS)
            return b""

        await ctx.run(step)
        if call.sleep_s:
            await ctx.sleep(self._run.clock.unix_ms() + round(call.sleep_s * 1000))
        return b""


class RolloutScenario:
    """The rolling updates that form the last phase of a run."""

    def __init__(self, world: World, clock: SimClock) -> None:
        self.world = world
        self.clock = clock
        self.rng = world.loop.streams.stream("rollouts")
        self.calls: list[_QuoteService] = []
        self._healthy: list[_Pod] = []
        self._pod_count = 0
        self._rolled_out: set[str | None] = set()

    async def play(self) -> None:
        caller = await self._start(None)
        self._healthy += [await self._start("v1") for _ in range(REPLICAS)]
        await asyncio.sleep(1)  # All nodes hear of them.
        watching = asyncio.ensure_future(self._watch())
        calling = self.world.loop.spawn(caller.life, self._keep_calling(caller))
        self._healthy.append(await self._start("v2"))
        await asyncio.sleep(CANARY_SECONDS)
        await self._roll("v2")
        await self._crash_loop("v3")
        await self._roll("v4")
        await self._roll("v2")
        await asyncio.sleep(WAIT_SECONDS_MAX)
        calling.cancel()
        await until(lambda: all(call.ready_s == inf for call in self.calls), "the quotes end")
        watching.cancel()

    async def _start(self, version: str | None) -> _Pod:
        self._pod_count += 1
        pod = _Pod(self, f"pod{self._pod_count}", version)
        await self.world.loop.spawn(pod.life, pod.link.open())
        if sum(other.version == version for other in self._healthy) + 1 >= REPLICAS:
            self._rolled_out.add(version)
        return pod

    async def _roll(self, version: str) -> None:
        for old in [pod for pod in self._healthy if pod.version != version]:
            self._healthy.append(await self._start(version))
            await asyncio.sleep(self.rng.choice(READY_SECONDS))
            self._healthy.remove(old)
            await self.world.loop.spawn(old.life, old.link.leave())
            await self.world.loop.spawn(old.life, old.link.close())
            self.world.loop.kill(old.life)

    async def _crash_loop(self, version: str) -> None:
        for _ in range(self.rng.randint(1, 4)):
            pod = await self._start(version)
            await asyncio.sleep(self.rng.uniform(0, 1))
            self.world.loop.kill(pod.life, CrashKind.KILLED)
            for call in (call for call in self.calls if call.pod is pod):
                call.ready_s = max(call.ready_s, self.world.loop.time() + LEASE_S + call.sleep_s)
            await asyncio.sleep(self.rng.choice(READY_SECONDS))

    async def _keep_calling(self, caller: _Pod) -> None:
        ingress = IngressClient(caller.link, self.rng.randbytes)

        async def ask(number: int) -> None:
            headers = {"content-type": "application/json"}
            answer = await ingress.request("POST", "/Quotes/get", headers, b"%d" % number)
            self.calls[number].ready_s = inf
            if answer.status_code != 200:
                self.world.on_finding(f"K7 violated: quote {number} has ended with {answer.text}")

        while True:
            self.calls.append(_QuoteService(self.rng.choice(SLEEP_SECONDS), self.world.loop.time()))
            caller.link.spawn(ask(len(self.calls) - 1))
            await asyncio.sleep(CALL_PAUSE_SECONDS)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(SAMPLE_SECONDS)
            for number, call in enumerate(self.calls):
                if call.ready_s < self.world.loop.time() and self._has_room_for(call):
                    call.waited_s += SAMPLE_SECONDS
                if call.waited_s > WAIT_SECONDS_MAX:
                    where = f"began on {call.pod.version}" if call.pod else "has not started"
                    self.world.on_finding(
                        f"K7 violated: quote {number} {where}, and waits beside room"
                    )
                    return

    def _has_room_for(self, call: _QuoteService) -> bool:
        pods = self._healthy
        versions = {pod.version or "" for pod in pods}
        newest = max(versions)
        if call.pod is not None or newest in self._rolled_out:
            version = call.pod.version if call.pod and call.pod.version in versions else newest
            pods = [pod for pod in pods if pod.version == version]
        return any(pod.attempts < SLOTS for pod in pods)
