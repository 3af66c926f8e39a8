"""Sends requests to the leader of a partition, and repeats them until a leader answers.

    partition key ─▶ partition ─▶ leader, if it is alive ─▶ request ─▶ answer
                         ▲             │ none yet, not ready, connection lost, another leads now
                         └── a moment ─┘                              until the timeout

A request may arrive twice. If that could have a second effect, send it with `once`: it is then
repeated only while it certainly had no effect.

Some answers take as long as a handler runs. Such a request is sent in rounds. A new round tells the
leader that the caller still waits. And a request does not stay with a node that has lost the
partition, because a new leader ends the round at once. The timeout counts only the time without an
answering leader.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import cycle
from typing import Final, Protocol, TypeAlias, TypeVar

import msgspec

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.protocol.disk_space import disks_blocking_partition
from restate_node.protocol.sticky_keys import Locality
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.backoff import Backoff
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId, plain_text
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.gossip import Leadership
from restate_node.types.partitions import Partition

Reply = TypeVar("Reply", bound=msgspec.Struct)
_Route: TypeAlias = tuple[Partition | None, GenerationalNodeId | None]
"""The partition of a key, and its leader if that is alive."""

FAILED_ATTEMPTS_MAX: Final = 3
"""The most tries of a request whose handler fails or rejects it, since it would do so again."""
LEADERS_MOVE_S: Final = 3.0
"""Within this time, partitions and logs leave a node with a full disk, if there are others."""
_PERSISTENT: Final = (RpcCode.FAILED, RpcCode.MALFORMED, RpcCode.FORBIDDEN)


class LeaderView(Protocol):
    """The living nodes and the leaders. Implemented by `cluster.membership.Membership`."""

    @property
    def alive(self) -> Watch[frozenset[GenerationalNodeId]]: ...

    @property
    def leaders(self) -> Watch[Mapping[PartitionId, Leadership]]: ...

    def full_disks(self) -> Mapping[PlainNodeId, float]: ...


@dataclass(frozen=True, slots=True)
class CallTimeouts:
    """The timeouts and retry pauses for calls to the leader of a partition."""

    unanswered_s: float = 30.0
    """Give up after this time without any answer from a leader."""
    answer_s: float = 10.0
    """The leader's time for an answer, unless the caller `waits`."""
    round_s: float = 30.0
    """Mean length of one round. The next one follows."""
    pause_s: float = 0.02
    pause_s_max: float = 0.5


class LeaderTimeout(Exception):
    """No leader answered in time. The request is safe to repeat."""

    def __init__(self, reason: str = "", code: RpcCode | None = None) -> None:
        super().__init__(reason)
        self.code = code
        """The code of the last failure."""


class LeaderBehind(LeaderTimeout):
    """The leader is far behind its log. The request has certainly not been executed."""


class OutcomeUnknown(Exception):
    """A request that must not be repeated may have been applied."""


class PartitionClient:
    """Sends requests from this node, any number at once."""

    def __init__(
        self,
        metadata: MetadataCache,
        leaders: LeaderView,
        fabric: Fabric,
        timeouts: CallTimeouts | None = None,
    ) -> None:
        self._metadata = metadata
        self._leaders = leaders
        self._fabric = fabric
        self._timeouts = timeouts or CallTimeouts()
        self._loop = asyncio.get_running_loop()
        self._rounds: dict[_LeaderRequest, None] = {}
        self._rounds_s = _round_lengths_s(self._timeouts.round_s)
        self._last_asked: tuple[int, ...] = ()
        self._last_route: _Route = (None, None)
        self.pausing_count = 0
        """Calls that wait before their next attempt, because no leader has accepted them."""
        self.awaited = Watch(Counter[PartitionId]())
        """The number of such waiting calls, for each partition that has any."""

    def start(self, tasks: TaskCenter) -> None:
        """Start the task that fails pending requests when their leader is gone."""
        tasks.spawn(TaskKind.MEMBERSHIP, "calls follow leaders", self._follow_leaders())

    @property
    def waiting_count(self) -> int:
        return len(self._rounds)

    def distance(self, partition_key: int) -> Locality:
        """Whether the leader for a partition key is local, remote or unavailable."""
        partition, leader = self._route(partition_key)
        if partition is None or leader is None:
            return Locality.UNAVAILABLE
        if self._leaders.leaders.value[partition.id].has_ended or self.no_room(partition_key):
            return Locality.UNAVAILABLE
        return Locality.LOCAL if leader == self._metadata.me else Locality.REMOTE

    def leader_for(self, partition_key: int) -> GenerationalNodeId | None:
        """The leader of the key's partition, if it is alive."""
        return self._route(partition_key)[1]

    def no_room(self, partition_key: int) -> str | None:
        """The reason why the key's partition takes no new work, or None if it takes work.

        A leader with a full disk keeps leading while no other replica can, and continues the work
        that it already has.
        """
        if not (full_for_s := self._leaders.full_disks()):
            return None
        full = {node for node, seconds in full_for_s.items() if seconds >= LEADERS_MOVE_S}
        if not full:
            return None
        partition, leader = self._route(partition_key)
        if partition is None or leader is None:
            return None
        chain = self._metadata.logs.value.chain(partition.log_id)
        tail, nodes = chain and chain.tail, self._metadata.nodes.value
        disks = disks_blocking_partition(leader.id, tail, nodes, full)
        if not disks:
            return None
        names = ", ".join(plain_text(node) for node in sorted(disks))
        return f"partition {partition.id} takes new work when there is space on the disk of {names}"

    async def call(
        self,
        partition_key: int,
        request: Callable[[PartitionId], msgspec.Struct],
        reply_type: type[Reply],
        *,
        waits: bool = False,
        once: bool = False,
        is_patient: bool = True,
    ) -> Reply:
        """Send a request to the leader of the key's partition, and return the answer.

        With `waits`, the answer may take any time. Raises LeaderTimeout. With `once`, a request
        that may have been executed is not repeated, and raises OutcomeUnknown. After a cancellation
        it is unknown whether the request was executed. Unless `is_patient`, a leader that is far
        behind its log causes LeaderBehind at once.
        """
        timeouts, loop = self._timeouts, self._loop
        tries = _RetryState(timeouts, loop.time())
        while True:
            partition, leader = self._route(partition_key)
            if partition is None or leader is None:
                tries.failed(_no_leader(partition and partition.id))
            else:
                round_ = _LeaderRequest(partition.id, leader, loop.create_future())
                timeout_s = next(self._rounds_s) if waits else timeouts.answer_s
                message = request(partition.id)
                self._fabric.submit(leader, message, round_.answer, timeout_s=timeout_s)
                self._rounds[round_] = None
                try:
                    # Cancellation is safe: a late answer is ignored.
                    reply = await round_.answered
                finally:
                    del self._rounds[round_]
                if isinstance(reply, reply_type):
                    return reply
                failure = _failure_of(reply)
                if once and failure.maybe_executed:
                    text = "did not confirm the change, which may have been applied"
                    raise OutcomeUnknown(f"{leader} {text}: {failure}")
                if failure.code is RpcCode.BEHIND and not is_patient:
                    raise LeaderBehind(failure.message, failure.code)
                is_patient = is_patient or failure.maybe_executed
                if waits and failure.code is RpcCode.TIMEOUT and self._leads(round_):
                    tries.heard()
                    continue
                tries.failed(f"{leader} answered: {failure}", failure.code)
            await self._pause(partition_key, leader, tries)

    async def _pause(self, key: int, tried: GenerationalNodeId | None, tries: _RetryState) -> None:
        """Wait before the next attempt. A new leader ends the pause and resets the back-off,
        because that leader may need a moment to get ready.
        """

        async def new_leader() -> None:
            while self._route(key)[1] in (tried, None):
                await self._view_changed()
            tries.failures = 0

        partition, _ = self._route(key)
        self._count_pausing(partition, 1)
        try:
            await wait_at_most(tries.pause_s(), new_leader())
        finally:
            self._count_pausing(partition, -1)

    def _count_pausing(self, partition: Partition | None, change: int) -> None:
        self.pausing_count += change
        if partition is not None:
            counts = self.awaited.value
            counts[partition.id] += change
            if not counts[partition.id]:
                del counts[partition.id]
            self.awaited.touch()

    async def _view_changed(self) -> None:
        await first_change(*revisions(self._leaders.leaders, self._leaders.alive))

    async def _follow_leaders(self) -> None:
        while True:
            self._end_orphans()
            await self._view_changed()

    def _end_orphans(self) -> None:
        for round_ in self._rounds:
            if not self._leads(round_):
                text = f"{round_.leader} no longer leads partition {round_.partition}"
                round_.answer(RpcFailure(RpcCode.CONNECTION_LOST, text))

    def _leads(self, round_: _LeaderRequest) -> bool:
        return self._leader_of(round_.partition) == round_.leader

    def _route(self, partition_key: int) -> _Route:
        """Find the partition of a key and its leader. Keeps the last result, because consecutive
        calls often have the same key.
        """
        table, view = self._metadata.partition_table, self._leaders
        asked = partition_key, table.revision, view.leaders.revision, view.alive.revision
        if asked != self._last_asked:
            partition = table.value.partition_of(partition_key)
            leader = None if partition is None else self._leader_of(partition.id)
            self._last_asked, self._last_route = asked, (partition, leader)
        return self._last_route

    def _leader_of(self, partition: PartitionId) -> GenerationalNodeId | None:
        leadership = self._leaders.leaders.value.get(partition)
        if leadership is None or leadership.node not in self._leaders.alive.value:
            return None
        return leadership.node


class _LeaderRequest(msgspec.Struct, eq=False):
    """One request to one leader."""

    partition: PartitionId
    leader: GenerationalNodeId
    answered: asyncio.Future[msgspec.Struct | RpcFailure]

    def answer(self, reply: msgspec.Struct | RpcFailure) -> None:
        if not self.answered.done():
            self.answered.set_result(reply)


class _RetryState(msgspec.Struct, gc=False):
    """Counts failures, and the time since the last answer."""

    timeouts: CallTimeouts
    heard_at: float
    failures: int = 0
    persistent: int = 0

    def heard(self) -> None:
        """Record that a leader is working on the request."""
        self.heard_at = asyncio.get_running_loop().time()
        self.failures = self.persistent = 0

    def failed(self, reason: str, code: RpcCode | None = None) -> None:
        """Record a failure. Raises LeaderTimeout when the limit is reached."""
        self.failures += 1
        self.persistent += code in _PERSISTENT
        silent_s = asyncio.get_running_loop().time() - self.heard_at
        if self.persistent >= FAILED_ATTEMPTS_MAX or silent_s >= self.timeouts.unanswered_s:
            raise LeaderTimeout(reason, code)

    def pause_s(self) -> float:
        """The pause before the next attempt. It grows with every failure."""
        backoff = Backoff(self.timeouts.pause_s, self.timeouts.pause_s_max)
        return backoff.exact_pause_s(self.failures - 1)


def _round_lengths_s(mean_s: float) -> Iterator[float]:
    """Yield jittered timeouts, after each of which a waiting call is sent again.

    Thousands of calls may begin at the same moment. With equal timeouts, they would all repeat
    together and block the loop again.
    """
    return cycle(mean_s * (0.75 + step * 97 % 256 / 512) for step in range(256))


def _failure_of(reply: msgspec.Struct | RpcFailure) -> RpcFailure:
    if isinstance(reply, RpcFailure):
        return reply
    return RpcFailure(RpcCode.MALFORMED, f"answered with {type(reply).__name__}")


def _no_leader(partition: PartitionId | None) -> str:
    if partition is None:
        return "the cluster is not provisioned yet"
    return f"partition {partition} has no leader"
