"""The first member's side of the others: it starts them, keeps their settings current, and replaces
those that end or hang.

    ┌▶ fate ─▶ start ─▶ a check for each change, and every `CHECK_INTERVAL_S` ─▶ end ─▶ pause ┐
    └─────────────────────────────────────────────────────────────────────────────────────────┘

A request to one member may need a partition of another. So at a stop, all members first end their
open requests, and only then does any give up its partitions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import msgspec
import structlog

from restate_node.node.bare_node import BareNode
from restate_node.node.members.leaving import FAILURES, Leaving
from restate_node.node.running_node import RunningNode
from restate_node.node.stop_times import StopTimes
from restate_node.protocol.joining import why_no_members
from restate_node.protocol.member_plan import Fate, MemberPlan
from restate_node.runtime.processes import ChildProcess
from restate_node.runtime.tasks import TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.backoff import Backoff
from restate_node.types.hosts import member_name
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processes import (
    CheckMember,
    EndRequests,
    MemberChecked,
    MemberMetrics,
    ReadMemberMetrics,
    RequestsEnded,
)
from restate_node.types.metadata import MetadataKind

logger = structlog.get_logger(__name__)

CHECK_INTERVAL_S: Final = 0.5
CHECK_STARTING_S: Final = 0.05
ANSWER_TIMEOUT_S: Final = 2.0
SILENT_S_MAX: Final = 60.0
START_S_MAX: Final = 20.0
"""The ports for clients open after this time, even if a member still starts."""
LOOK_AGAIN_S: Final = 2.0
RESTART: Final = Backoff(first_s=0.1, longest_s=30.0)
REMOVED: Final = "it was removed from the cluster: delete its data directory to start it anew"


@dataclass(slots=True)
class _Member:
    """A process that has not ended."""

    process: ChildProcess
    last: MemberChecked | None = None
    """Its answer to the last check, if it gave one."""
    settings: int | None = None
    """The revision of its settings."""
    has_served: bool = False
    is_leaving: bool = False
    passed: int = 0
    """The connections that it got since the last check began."""
    checking: asyncio.Lock = field(default_factory=asyncio.Lock)


class MemberSupervisor:
    """The further members of a host. `start_member` takes a number, and may raise OSError."""

    def __init__(
        self, first: BareNode, plan: MemberPlan, start_member: Callable[[int], ChildProcess]
    ) -> None:
        self._first = first
        self._plan = plan
        self._start_member = start_member
        self._members: dict[int, _Member] = {}
        self._starting = Watch(frozenset(plan.further))
        self._rng = first.ports.stream()
        self._turn = 0

    async def start(self, running: RunningNode) -> None:
        """Keep all members running until the stop. Returns when each serves or has failed."""
        tasks = self._first.tasks
        tasks.spawn(TaskKind.INGRESS, "requests of members", self._end_requests_at_stop())
        for number in self._plan.further:
            leaving = Leaving(self._first, running, number)
            tasks.spawn(TaskKind.ADMIN, f"member {number}", self._keep(number, leaving))
        await wait_at_most(START_S_MAX, self._starting.until(lambda numbers: not numbers))

    def choose(self, own_connections: int | None) -> int | None:
        """The member that gets a connection, or None if the first keeps it. New connections, which
        have no count, go to all in turn. An open one moves only to a member that has fewer.
        """
        loads = self.loads()
        if own_connections is None:
            self._turn += 1
            number = (None, *loads)[self._turn % (len(loads) + 1)]
        else:
            number = min(loads, key=loads.__getitem__, default=None)
            if number is not None and own_connections < loads[number] + 2:
                return None
        if number is not None:
            self._members[number].passed += 1
        return number

    async def synchronize(self) -> None:
        """Give the newest services and settings to the members that may have clients."""
        await asyncio.gather(*(self._check(one) for one in self._serving()))

    async def metrics(self) -> list[bytes]:
        """The page `/metrics` of each member that answers."""
        pages = await asyncio.gather(*(self._read_metrics(one) for one in self._serving()))
        return [page for page in pages if page]

    def _serving(self) -> list[_Member]:
        return [member for member in self._members.values() if member.has_served]

    def loads(self) -> dict[int, int]:
        """The connections of each member that serves with the newest services and settings."""
        schema = self._first.cache.schema.value.version
        settings = self._first.live.settings.revision
        return {
            number: last.connections + member.passed
            for number, member in self._members.items()
            if (last := member.last) and last.is_serving and last.schema >= schema
            if member.settings == settings and not member.is_leaving
        }

    # ------------------------------------------------------------ one member

    async def _keep(self, number: int, leaving: Leaving) -> None:
        name, is_wanted = (
            member_name(self._first.options.node_name, number),
            number <= self._plan.wanted,
        )
        failed_starts, logged = 0, None
        while True:
            try:
                fate = await leaving.fate(is_wanted=is_wanted)
                if fate is Fate.DELETE:
                    await leaving.delete()
                    if is_wanted:
                        continue
                    return self._has_started(number)
                if fate is Fate.RETIRE and await leaving.remove_if_empty():
                    continue
                obstacle = self._obstacle(fate, leaving)
            except FAILURES as error:
                fate, obstacle = Fate.LEAVE_ALONE, str(error)
            if obstacle is None:
                has_served = await self._run(number, name, leaving if fate is Fate.RETIRE else None)
                failed_starts = 0 if has_served else failed_starts + 1
            elif obstacle != logged:
                logger.warning("member not started", name=name, reason=obstacle)
            logged = obstacle
            self._has_started(number)
            await asyncio.sleep(
                LOOK_AGAIN_S if obstacle else RESTART.pause_s(failed_starts, self._rng)
            )

    def _obstacle(self, fate: Fate, leaving: Leaving) -> str | None:
        if fate is Fate.LEAVE_ALONE:
            return REMOVED
        if leaving.node is None:
            return why_no_members(self._first.cache.nodes.value, self._first.options.node_name)
        return None

    def _has_started(self, number: int) -> None:
        self._starting.set(self._starting.value - {number})

    async def _run(self, number: int, name: str, leaving: Leaving | None) -> bool:
        """Run one process. Returns whether it ever served."""
        tasks = self._first.tasks
        if tasks.is_stopping:  # A service manager may signal all processes at once.
            return False
        try:
            process = self._start_member(number)
        except OSError as error:
            logger.warning("member not started", name=name, reason=str(error))
            return False
        member = self._members[number] = _Member(process, is_leaving=leaving is not None)
        helpers = [tasks.spawn(TaskKind.MEMBERSHIP, "checks", self._watch(number, name, member))]
        if leaving is not None:
            helpers.append(
                tasks.spawn(TaskKind.ADMIN, "retirement", _end_when_empty(process, leaving))
            )
        try:
            reason = await process.run()
            if not tasks.is_stopping and not (leaving and helpers[-1].done()):
                logger.warning("member ended", name=name, reason=reason)
            return member.has_served
        finally:
            for helper in helpers:
                helper.cancel()
            del self._members[number]

    async def _watch(self, number: int, name: str, member: _Member) -> None:
        first, silent_s = self._first, 0.0
        while silent_s < SILENT_S_MAX:
            began_s = first.ports.clock.monotonic()
            seen = revisions(first.cache.schema, first.live.settings)
            await self._check(member)
            if member.has_served:
                self._has_started(number)
            pause_s = CHECK_INTERVAL_S if member.has_served else CHECK_STARTING_S
            await wait_at_most(pause_s, first_change(*seen))
            # A longer round means that the first member itself did not run.
            took_s = min(first.ports.clock.monotonic() - began_s, ANSWER_TIMEOUT_S + pause_s)
            silent_s = 0.0 if member.last else silent_s + took_s
        logger.warning("member does not answer: killing it", name=name)
        member.process.kill()

    async def _check(self, member: _Member) -> None:
        first, cache, live = self._first, self._first.cache, self._first.live
        async with member.checking:
            revision, passed, last = live.settings.revision, member.passed, member.last
            is_behind = last and last.is_serving and last.schema < cache.schema.value.version
            check = CheckMember(
                b"" if member.settings == revision else msgspec.msgpack.encode(live.settings.value),
                cache.blob(MetadataKind.SCHEMA) if is_behind else b"",
            )
            try:
                member.last = last = await first.fabric.call(
                    member.process.address, check, MemberChecked, timeout_s=ANSWER_TIMEOUT_S
                )
            except RpcFailure as failure:
                logger.debug("member not checked", reason=str(failure))
                member.last = None
                return
            member.settings, member.passed = revision, member.passed - passed
            member.has_served |= last.is_serving
            live.lacks_key |= last.lacks_key

    async def _read_metrics(self, member: _Member) -> bytes | None:
        with suppress(RpcFailure):
            answer = await self._first.fabric.call(
                member.process.address,
                ReadMemberMetrics(),
                MemberMetrics,
                timeout_s=ANSWER_TIMEOUT_S,
            )
            return answer.page
        return None

    # ------------------------------------------------------------ the stop

    async def _end_requests_at_stop(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.gather(*(self._end_requests(one) for one in self._serving()))

    async def _end_requests(self, member: _Member) -> None:
        timeout_s = StopTimes.of(self._first.options).processes_s
        with suppress(RpcFailure):
            await self._first.fabric.call(
                member.process.address, EndRequests(), RequestsEnded, timeout_s=timeout_s
            )


async def _end_when_empty(process: ChildProcess, leaving: Leaving) -> None:
    """It has no clients and nothing to hand over. Its removal would make it log an error."""
    await leaving.empty()
    process.kill()
