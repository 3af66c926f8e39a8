"""An operator's request for a snapshot, while the leader of the partition moves."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restate_node.fabric.router import Reply
from restate_node.roles.admin.controller.snapshot_requests import (
    LEADER_WAIT_S_MAX,
    LEADERS_ASKED_MAX,
    SnapshotRequests,
)
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.types.messages.processors import (
    CreateSnapshot,
    GetNodeState,
    NodeState,
    SnapshotCreated,
)
from tests.roles.admin.admin_world import HandLiveness, World, life
from tests.roles.admin.controller.test_cluster_state import LEADING, collector
from tests.worlds import simulated

CLOSED = RpcFailure(RpcCode.FAILED, "the store is closed")


class Workers:
    """Two nodes, of which the first leads. `failure_of` decides how a node answers a request."""

    def __init__(self, loop: SimLoop) -> None:
        self.leader: int | None = 1
        self.asked: list[int] = []
        self.failure_of: Callable[[int], RpcFailure | None] = lambda _: None
        self._loop, self._world = loop, World(loop)
        for node in (1, 2):
            self._start(node)
        admin = self._world.hosts[1]
        states = collector(self._world, admin, HandLiveness(life(1), life(2)))
        self._requests = SnapshotRequests(states, admin.fabric)

    def _start(self, node: int) -> None:
        def state(_: Peer, __: GetNodeState, reply: Reply) -> None:
            reply(NodeState(life(node), 1, [LEADING] if self.leader == node else []))

        async def create(_: Peer, __: CreateSnapshot) -> SnapshotCreated:
            self.asked.append(node)
            if failure := self.failure_of(node):
                raise failure
            return SnapshotCreated(f"of {node}", LogId(0), Lsn(9))

        router = self._world.start(node).fabric.router
        router.on(GetNodeState, state)
        router.serve(CreateSnapshot, create)

    def move(self, to: int | None, after_s: float = 0) -> None:
        self.leader = None
        self._loop.call_later(after_s, setattr, self, "leader", to)

    async def create(self) -> str:
        return (await self._requests.create(PartitionId(0), None)).snapshot_id


@pytest.mark.parametrize("gap_s", [0, 2])
@pytest.mark.parametrize("code", [RpcCode.NOT_READY, RpcCode.FAILED])
@simulated(1)
async def test_the_next_leader_is_asked(loop: SimLoop, code: RpcCode, gap_s: float) -> None:
    """Goal: a move does not fail the request. How: the leader steps down when it is asked."""
    workers = Workers(loop)

    def step_down(node: int) -> RpcFailure | None:
        if node == 2:
            return None
        workers.move(2, gap_s)
        return RpcFailure(code, "it has moved")

    workers.failure_of = step_down
    assert await workers.create() == "of 2"
    assert workers.asked == [1, 2]


@simulated(1)
async def test_a_request_between_two_leaders_waits(loop: SimLoop) -> None:
    """Goal: the same for a move that has begun before. How: no node leads for two seconds."""
    workers = Workers(loop)
    workers.move(2, 2)
    assert await workers.create() == "of 2"


@pytest.mark.parametrize(
    ("code", "status"),
    [(RpcCode.FAILED, StatusCode.INTERNAL), (RpcCode.FORBIDDEN, StatusCode.FAILED_PRECONDITION)],
)
@simulated(1)
async def test_a_leader_that_stays_is_asked_once(
    loop: SimLoop, code: RpcCode, status: StatusCode
) -> None:
    """Goal: other failures reach the operator at once. How: the leader fails, and still leads."""
    workers = Workers(loop)
    workers.failure_of = lambda _: RpcFailure(code, "no repository")
    with pytest.raises(GrpcError, match="no repository") as raised:
        await workers.create()
    assert (raised.value.code, workers.asked) == (status, [1])
    assert loop.time() < 1


@pytest.mark.parametrize("has_successor", [True, False])
@simulated(1)
async def test_the_search_for_a_leader_ends(loop: SimLoop, has_successor: bool) -> None:
    """Goal: the operator gets the last failure. How: each leader steps down when it is asked."""
    workers = Workers(loop)
    workers.failure_of = lambda node: workers.move(3 - node if has_successor else None) or CLOSED
    with pytest.raises(GrpcError, match=CLOSED.message):
        await workers.create()
    assert len(workers.asked) == (LEADERS_ASKED_MAX if has_successor else 1)
    assert loop.time() < LEADER_WAIT_S_MAX + 1
