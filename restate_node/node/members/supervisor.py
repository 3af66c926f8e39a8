"""Supervises the further members of a host, from the first member: decides which of them run,
updates their settings, and chooses a member for each connection. A `runtime.supervisor` for each
keeps its process running.

A request to one member may need a partition of another. So at a stop, all members first end their
running steps, then their open requests, and only then does any give up its partitions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

import msgspec
import structlog
from structlog.typing import FilteringBoundLogger

from restate_node.node.core import NodeCore
from restate_node.node.members.retirement import FAILURES, MemberRetirement
from restate_node.node.parts import NodeParts
from restate_node.node.shutdown_deadlines import ShutdownDeadlines
from restate_node.protocol.joining import why_no_members
from restate_node.protocol.member_plan import MemberAction, MemberPlan
from restate_node.runtime.processes import ChildProcess
from restate_node.runtime.supervisor import CHECK_S_MAX, ChildState, Supervisor
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.cluster.hosts import member_name
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processes import (
    CheckMember,
    DrainRequests,
    DrainStage,
    MemberChecked,
    MemberMetrics,
    ReadMemberMetrics,
    RequestsDrained,
)

logger = structlog.get_logger(__name__)

Answer = TypeVar("Answer", bound=msgspec.Struct)

CHECK_INTERVAL_S: Final = 0.5
CHECK_STARTING_S: Final = 0.05
ANSWER_TIMEOUT_S: Final = 2.0
START_S_MAX: Final = 20.0
"""The longest wait for further members. The ports for clients then open, even if one still
starts."""
POLL_AGAIN_S: Final = 2.0
LATE_S: Final = 0.25
"""A member learns of a stop after the first member, so its deadlines are later."""
REMOVED: Final = "it was removed from the cluster: delete its data directory to start it anew"

assert CHECK_INTERVAL_S + ANSWER_TIMEOUT_S <= CHECK_S_MAX, "all silence of a member counts"


class _SupervisedMember:
    """One process of a further member; see `SupervisedProcess`.

    If `leaving` is given, the process runs only to retire.
    """

    def __init__(
        self,
        first: NodeCore,
        process: ChildProcess,
        leaving: MemberRetirement | None,
        on_serving: Callable[[], None],
    ) -> None:
        self._first = first
        self._process = process
        self._leaving = leaving
        self._on_serving = on_serving
        self._last: MemberChecked | None = None
        """The member's answer to the last health check, if it gave one."""
        self._settings: int | None = None
        """The revision of the settings that the member has."""
        self._checking = asyncio.Lock()
        self._seen = revisions(first.cache.schema, first.live.settings)
        self.kill = process.kill
        self.has_served = False
        self.has_ended = False
        self.passed = 0
        """The number of connections passed to the member since the last check began."""

    async def run(self) -> str | None:
        tasks, retiring = self._first.tasks, None
        if self._leaving is not None:
            retiring = tasks.spawn(TaskKind.ADMIN, "retirement", self._retire(self._leaving))
        try:
            reason = await self._process.run()
            has_retired = retiring is not None and retiring.done()
            return None if has_retired or tasks.is_stopping else reason
        finally:
            self.has_ended = True
            if retiring is not None:
                retiring.cancel()

    async def _retire(self, leaving: MemberRetirement) -> None:
        """Move all data off the member, then kill it, or it would log its removal as an error."""
        await leaving.empty()
        self.kill()

    async def check(self) -> ChildState:
        pause_s = CHECK_INTERVAL_S if self.has_served else CHECK_STARTING_S
        await wait_at_most(pause_s, first_change(*self._seen))
        self._seen = revisions(self._first.cache.schema, self._first.live.settings)
        await self.update()
        if self._last is None:
            return ChildState.SILENT
        if not self._last.is_serving:
            return ChildState.STARTING
        self._on_serving()
        return ChildState.SERVING

    async def update(self) -> None:
        """Give the member the newest services and settings, and read its state."""
        cache, live = self._first.cache, self._first.live
        async with self._checking:
            revision, passed, last = live.settings.revision, self.passed, self._last
            is_behind = last and last.is_serving and last.schema < cache.schema.value.version
            check = CheckMember(
                b"" if self._settings == revision else msgspec.msgpack.encode(live.settings.value),
                cache.blob(MetadataKind.SCHEMA) if is_behind else b"",
                self._first.host_not_ready.value,
            )
            self._last = last = await self.ask(check, MemberChecked)
            if last is not None:
                self._settings, self.passed = revision, self.passed - passed
                self.has_served |= last.is_serving
                live.lacks_key |= last.lacks_key

    async def ask(
        self, request: msgspec.Struct, answer: type[Answer], timeout_s: float = ANSWER_TIMEOUT_S
    ) -> Answer | None:
        """Send a request to the member. Returns its answer, or None if there is none."""
        try:
            return await self._first.fabric.call(
                self._process.address, request, answer, timeout_s=timeout_s
            )
        except RpcFailure as failure:
            logger.debug("member not checked", reason=str(failure))
            return None

    def why_not_ready(self) -> str | None:
        if self._last is None or self.has_ended:
            return "it does not answer"
        return self._last.why_not_ready

    def load(self) -> int | None:
        """The member's number of connections.

        None unless it serves with the newest services and settings.
        """
        first, last = self._first, self._last
        if last is None or not last.is_serving or self.has_ended or self._leaving is not None:
            return None
        if last.schema < first.cache.schema.value.version:
            return None
        if self._settings != first.live.settings.revision:
            return None
        return last.connections + self.passed


class MemberSupervisor:
    """Runs the further members of a host. `start_member` takes a number, and may raise OSError."""

    def __init__(
        self, first: NodeCore, plan: MemberPlan, start_member: Callable[[int], ChildProcess]
    ) -> None:
        self._first = first
        self._plan = plan
        self._start_member = start_member
        self._members: dict[int, _SupervisedMember] = {}
        """The newest process of each member, by the member's number."""
        self._starting = Watch(frozenset(plan.further))
        self._turn = 0
        self._demoted = Watch(frozenset[PlainNodeId]())

    async def start(self, running: NodeParts) -> None:
        """Keep all members running until the stop. Returns when each serves or has failed."""
        tasks, self._demoted = self._first.tasks, running.membership.demoted
        for number in self._plan.further:
            leaving = MemberRetirement(self._first, running, number)
            log = logger.bind(name=member_name(self._first.options.node_name, number))
            supervisor = Supervisor("member", log, self._first.ports.stream())
            keeping = supervisor.keep(partial(self._next_process, number, leaving, log))
            tasks.spawn(TaskKind.ADMIN, f"member {number}", keeping)
        await wait_at_most(START_S_MAX, self._starting.until(lambda numbers: not numbers))

    def choose(self, own_connections: int | None) -> int | None:
        """Choose the member that gets a connection; None if the first member keeps it.

        `own_connections` is the first member's count, or None for a new connection. New connections
        go to all members in turn, and an open one moves only to a member that has fewer. A demoted
        member gets no connection while another member can take it.
        """
        loads = {n: load for n, load in self.loads().items() if not self._is_demoted(n)}
        if self._is_demoted(1):
            number = min(loads, key=loads.__getitem__, default=None)
        elif own_connections is None:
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
        await asyncio.gather(*(one.update() for one in self._serving()))

    async def metrics(self) -> list[bytes]:
        """The page `/metrics` of each member that answers."""
        asked = (one.ask(ReadMemberMetrics(), MemberMetrics) for one in self._serving())
        return [answer.page for answer in await asyncio.gather(*asked) if answer and answer.page]

    async def drain(self, stage: DrainStage) -> None:
        """At a stop, wait until the members have finished this stage."""
        first = self._first
        deadlines, spent_s = ShutdownDeadlines.of(first.options), first.stopping_for_s
        timeout_s = deadlines.processes_s + LATE_S - spent_s
        if stage is DrainStage.REQUESTS:
            timeout_s = deadlines.requests_left_s(spent_s) + LATE_S
        if timeout_s > 0:
            request = DrainRequests(stage)
            ends = (one.ask(request, RequestsDrained, timeout_s) for one in self._serving())
            await asyncio.gather(*ends)

    def loads(self) -> dict[int, int]:
        """The connections of each member that takes new ones."""
        loads = {number: member.load() for number, member in self._members.items()}
        return {number: load for number, load in loads.items() if load is not None}

    def why_not_ready(self) -> str | None:
        """The reason why a further member is not ready, or None if all are ready.

        A member that the cluster does not know has no data, so it is ignored.
        """
        for number in self._plan.further:
            name, member = (
                member_name(self._first.options.node_name, number),
                self._members.get(number),
            )
            reason = "it has not started" if member is None else member.why_not_ready()
            if reason and self._first.cache.nodes.value.by_name(name) is not None:
                return f"member {number} is not ready: {reason}"
        return None

    def _is_demoted(self, number: int) -> bool:
        if not self._demoted.value:
            return False
        host, nodes = self._first.options.node_name, self._first.cache.nodes.value
        node = nodes.by_name(host if number == 1 else member_name(host, number))
        return node is not None and node.id in self._demoted.value

    def _serving(self) -> list[_SupervisedMember]:
        return [one for one in self._members.values() if one.has_served and not one.has_ended]

    async def _next_process(
        self, number: int, leaving: MemberRetirement, log: FilteringBoundLogger
    ) -> _SupervisedMember | None:
        """Wait until the member should run, and start it. None if it has retired permanently."""
        has_started = partial(self._has_started, number)
        if number in self._members:
            has_started()  # Its last process has ended.
        action = await self._await_action(number, leaving, log)
        # A service manager may signal all processes at once, and so end a member during the stop.
        if action is MemberAction.DELETE or self._first.tasks.is_stopping:
            has_started()
            return None
        try:
            process = self._start_member(number)
        except OSError:
            has_started()
            raise
        retiring = leaving if action is MemberAction.RETIRE else None
        self._members[number] = _SupervisedMember(self._first, process, retiring, has_started)
        return self._members[number]

    async def _await_action(
        self, number: int, leaving: MemberRetirement, log: FilteringBoundLogger
    ) -> MemberAction:
        """Wait until the member can start, or until it is deleted and not wanted."""
        is_wanted, logged = number <= self._plan.wanted, None
        while True:
            try:
                action = await leaving.action(is_wanted=is_wanted)
                if action is MemberAction.DELETE:
                    await leaving.delete()
                    if is_wanted:
                        continue
                    return action
                if action is MemberAction.RETIRE and await leaving.remove_if_empty():
                    continue
                if (obstacle := self._obstacle(action, leaving)) is None:
                    return action
            except FAILURES as error:
                obstacle = str(error)
            if obstacle != logged:
                log.warning("member not started", reason=obstacle)
            logged = obstacle
            self._has_started(number)
            await asyncio.sleep(POLL_AGAIN_S)

    def _obstacle(self, action: MemberAction, leaving: MemberRetirement) -> str | None:
        if action is MemberAction.LEAVE_ALONE:
            return REMOVED
        if leaving.node is None:
            return why_no_members(self._first.cache.nodes.value, self._first.options.node_name)
        return None

    def _has_started(self, number: int) -> None:
        self._starting.set(self._starting.value - {number})
