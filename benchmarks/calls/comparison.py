"""Measures cases on our server, and in turns on another one.

Each round starts new nodes. Both servers run at the same time, and each ratio compares two figures
that were measured back to back. So a machine that becomes slower affects both sides.
"""

from __future__ import annotations

import json
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Final

from benchmarks.append.world import WorldFailed
from benchmarks.calls.call_load import CallRound, call_for, caller_of, restart
from benchmarks.calls.cases import RESTART, Case
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.local_nodes import OUR_SERVER, LocalNodes, local_nodes
from benchmarks.calls.sleeping_service import sleeping_service
from benchmarks.calls.workloads import WORKLOADS
from benchmarks.common import processes
from benchmarks.common.markdown import figure
from benchmarks.common.other_load import OtherLoad, percent
from benchmarks.common.workplace import workplace

WARM_UP_S_MAX: Final = 2.0


@dataclass(slots=True)
class _Server:
    ingress: str
    nodes: LocalNodes | None
    """None if the benchmark has not started them."""
    beside_running: bool
    """A node runs that the benchmark has not started. It would count as another process."""
    is_warm: bool = False

    async def measure(self, case: Case, seconds: float) -> CallRound:
        others = OtherLoad()
        found = await self._measure(case, seconds)
        return found if self.beside_running else replace(found, others_share=others.share())

    async def _measure(self, case: Case, seconds: float) -> CallRound:
        if case.workload == RESTART:
            assert self.nodes, "only --all restarts, and it starts its own nodes"
            self.is_warm = False
            return await restart(self.nodes)
        process_ids = self.nodes.process_ids if self.nodes else ()
        workload = WORKLOADS[case.workload]
        return await call_for(seconds, workload, self.ingress, case.in_flight, process_ids)


@dataclass(frozen=True, slots=True)
class Comparison:
    """What is the same for all cases."""

    seconds: float
    partitions: int
    other_command: Sequence[str] | None
    running: Sequence[str] | None
    """The URLs of the ingress and the admin API, if our node runs already."""
    keep: bool

    async def measure(self, cases: Sequence[Case], rounds: int) -> None:
        """Add the rounds to the cases, and print the progress. Raises WorldFailed."""
        for number in range(1, rounds + 1):
            for _, on_same_nodes in groupby(cases, lambda case: (case.nodes, case.members)):
                await self._round(number, list(on_same_nodes))

    async def _round(self, number: int, cases: Sequence[Case]) -> None:
        sides = ["ours", "theirs"] if self.other_command else ["ours"]
        async with AsyncExitStack() as stack:
            # The server that starts first also flushes its stores first. So the order changes.
            servers = {
                side: await stack.enter_async_context(self._server(side, cases))
                for side in sides[:: 1 if number % 4 < 2 else -1]
            }
            for case in cases:
                for server in servers.values():
                    await self._warm_up(server, case)
                # The speed of a machine changes within seconds, so nothing lies between a pair.
                for side in sides[:: 1 if number % 2 else -1]:
                    found = await servers[side].measure(case, self.seconds)
                    getattr(case, side).append(found)
                    place = f"round {number}, {side}, {case.full_title}"
                    rate, others = figure(found.calls_per_s), percent(found.others_share)
                    print(f"{place}: {rate} calls/s, other processes {others}", file=sys.stderr)

    async def _warm_up(self, server: _Server, case: Case) -> None:
        if not server.is_warm and case.workload != RESTART:
            await server.measure(case, min(self.seconds, WARM_UP_S_MAX))
            server.is_warm = True

    @asynccontextmanager
    async def _server(self, side: str, cases: Sequence[Case]) -> AsyncIterator[_Server]:
        """A server that has the services of these cases."""
        async with AsyncExitStack() as stack:
            if side == "ours" and self.running:
                is_noop = cases[0].workload == "noop"
                serve = sleeping_service if is_noop else duplex_service
                uri = await stack.enter_async_context(serve(*processes.free_ports(1)))
                await _register(self.running[1], uri, is_noop)
                yield _Server(self.running[0], None, beside_running=True)
                return
            ours = (*OUR_SERVER, "--members", str(cases[0].members))
            command = self.other_command if side == "theirs" and self.other_command else ours
            uri = await stack.enter_async_context(duplex_service(*processes.free_ports(1)))
            directory = stack.enter_context(workplace("calls", None, keep=self.keep))
            starting = local_nodes(directory, cases[0].nodes, self.partitions, command)
            nodes = await stack.enter_async_context(starting)
            await nodes.register(uri, use_http_11=False)
            ingress = f"http://127.0.0.1:{nodes.places[0].ingress_port}"
            yield _Server(ingress, nodes, beside_running=bool(self.running))


async def _register(admin: str, uri: str, is_http1: bool) -> None:
    body = json.dumps({"uri": uri, "use_http_11": is_http1}).encode()
    with closing(caller_of(admin)) as caller:
        status, answer = await caller.post("/deployments", body)
    if status not in (200, 201):
        raise WorldFailed(f"the registration got the status {status}: {answer[:200]!r}")
