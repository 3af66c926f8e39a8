"""The rules of the failure detector, one at a time: whom to believe, what to tell, how to count."""

from __future__ import annotations

import random

import msgspec
import pytest

from restate_node.protocol.gossip.detector import FailureDetector
from restate_node.protocol.gossip.effects import (
    Effect,
    LeadersChanged,
    RequestGossip,
    SendGossip,
    StatesChanged,
)
from restate_node.protocol.gossip.leaders import (
    LEADERSHIPS_PER_MESSAGE_MAX,
    NEWS_MESSAGES,
    LeaderTable,
)
from restate_node.protocol.gossip.time import STEP_TICKS_MAX, PauseAwareClock
from restate_node.types.ids import GenerationalNodeId, LeaderEpoch, PartitionId, PlainNodeId
from restate_node.types.messages.gossip import (
    Gossip,
    Heartbeat,
    Leadership,
    LifecyclePhase,
    NodeLiveness,
)
from restate_node.types.options.gossip import GossipOptions
from restate_node.wire import rpc_catalog

UNIX_MS = 1_000_000


def life(node: int, generation: int = 1) -> GenerationalNodeId:
    return GenerationalNodeId(PlainNodeId(node), generation)


def beat(
    node: int,
    number: int,
    *,
    generation: int = 1,
    instance: int = 7,
    phase: LifecyclePhase = LifecyclePhase.READY,
) -> Heartbeat:
    return Heartbeat(life(node, generation), instance, number, phase)


def gossip(
    sender: Heartbeat,
    *nodes: Heartbeat,
    lonely: bool = False,
    sent_at_ms: int = UNIX_MS,
    leaderships: tuple[Leadership, ...] = (),
) -> Gossip:
    return Gossip(sender, sent_at_ms, lonely, nodes, leaderships)


def leadership(partition: int, epoch: int, node: int = 1) -> Leadership:
    return Leadership(PartitionId(partition), LeaderEpoch(epoch), life(node))


def detector(*members: GenerationalNodeId) -> FailureDetector:
    """Node 1 at time 0, ready, with those nodes."""
    made = FailureDetector(life(1), 7, GossipOptions(), random.Random(1), 0.0)
    made.nodes_changed([life(1), *members], 0.0, UNIX_MS)
    made.enter(LifecyclePhase.READY, 0.0, UNIX_MS)
    return made


def is_connected(node: PlainNodeId) -> bool:
    return False


def state(of: FailureDetector, node: int) -> NodeLiveness:
    return of.states()[PlainNodeId(node)]


def sends(effects: list[Effect]) -> list[SendGossip]:
    return [effect for effect in effects if isinstance(effect, SendGossip)]


@pytest.mark.parametrize(
    ("heard", "expected"),
    [
        pytest.param([gossip(beat(2, 5))], NodeLiveness.ALIVE, id="its own word"),
        pytest.param([gossip(beat(2, 5), lonely=True)], NodeLiveness.SUSPECT, id="no gossip"),
        pytest.param(
            [gossip(beat(3, 1), beat(2, 5))],
            NodeLiveness.SUSPECT,
            id="one rumour, maybe an old one",
        ),
        pytest.param(
            [gossip(beat(3, 1), beat(2, 5)), gossip(beat(3, 2), beat(2, 5))],
            NodeLiveness.SUSPECT,
            id="the same rumour twice",
        ),
        pytest.param(
            [gossip(beat(3, 1), beat(2, 5)), gossip(beat(3, 2), beat(2, 6))],
            NodeLiveness.ALIVE,
            id="a rumour that moves",
        ),
        pytest.param(
            [gossip(beat(2, 5, phase=LifecyclePhase.STARTING))],
            NodeLiveness.SUSPECT,
            id="not ready",
        ),
        pytest.param(
            [gossip(beat(2, 5)), gossip(beat(3, 1), beat(2, 5, phase=LifecyclePhase.FAILING_OVER))],
            NodeLiveness.FAILING_OVER,
            id="a rumour that it leaves",
        ),
        pytest.param(
            [gossip(beat(2, 5, phase=LifecyclePhase.FAILING_OVER)), gossip(beat(2, 4))],
            NodeLiveness.FAILING_OVER,
            id="messages out of order",
        ),
        pytest.param([gossip(beat(2, 9, generation=1))], NodeLiveness.SUSPECT, id="a former life"),
        pytest.param(
            [
                gossip(beat(2, 5, instance=9)),
                gossip(beat(2, 6, instance=8, phase=LifecyclePhase(3))),
            ],
            NodeLiveness.ALIVE,
            id="an older process of one generation",
        ),
        pytest.param(
            [
                gossip(beat(2, 5, instance=9)),
                gossip(beat(3, 1), beat(2, 6, instance=8, phase=LifecyclePhase.FAILING_OVER)),
            ],
            NodeLiveness.ALIVE,
            id="a rumour that an older process leaves",
        ),
        pytest.param(
            [gossip(beat(2, 5)), gossip(beat(3, 1), beat(2, 1, generation=3))],
            NodeLiveness.SUSPECT,
            id="a rumour of its next life",
        ),
        pytest.param(
            [gossip(beat(2, 5), sent_at_ms=UNIX_MS + 5000)], NodeLiveness.ALIVE, id="a clock ahead"
        ),
        pytest.param(
            [
                gossip(beat(2, 5)),
                gossip(beat(3, 1), beat(2, 6, phase=LifecyclePhase(3)), sent_at_ms=UNIX_MS + 5000),
            ],
            NodeLiveness.FAILING_OVER,
            id="rumour from one whose clock is ahead",
        ),
        pytest.param(
            [gossip(beat(9, 1), beat(2, 5), beat(2, 6))], NodeLiveness.SUSPECT, id="stranger"
        ),
    ],
)
def test_what_is_believed(heard: list[Gossip], expected: NodeLiveness) -> None:
    """Goal: a sign of life, and no other, makes a node alive.

    How: node 1 gets this gossip about node 2, which has generation 2 in one case.
    """
    former = any(g.sender == beat(2, 9) for g in heard)
    made = detector(life(2, 2) if former else life(2), life(3))
    for message in heard:
        made.received(message, 0.1)
    assert state(made, 2) is expected


def test_judges_only_after_a_few_gossips_or_long_loneliness() -> None:
    """Goal: a node that just started declares no peer dead. How: count gossips, then ticks."""
    made = detector(life(2), life(3))
    made.received(gossip(beat(2, 1)), 0.0)
    made.received(gossip(beat(2, 2)), 0.0)
    for tick in range(1, 31):
        made.tick(tick / 10, UNIX_MS, is_connected)
    assert (state(made, 2), state(made, 3)) == (NodeLiveness.ALIVE, NodeLiveness.SUSPECT)
    made.tick(3.2, UNIX_MS, is_connected)
    assert made.is_lonely(3.2)
    assert (state(made, 2), state(made, 3)) == (NodeLiveness.DEAD, NodeLiveness.DEAD)


def test_single_node_is_alive_when_ready() -> None:
    """Goal: a node without peers waits for none and sends nothing. How: walk the phases."""
    made = FailureDetector(life(1), 7, GossipOptions(), random.Random(1), 0.0)
    made.nodes_changed([life(1)], 0.0, UNIX_MS)
    assert state(made, 1) is NodeLiveness.SUSPECT
    ready = made.enter(LifecyclePhase.READY, 0.0, UNIX_MS)
    assert ready == [StatesChanged({PlainNodeId(1): NodeLiveness.ALIVE}, frozenset({life(1)}))]
    assert [made.tick(tick / 10, UNIX_MS, is_connected) for tick in range(50)] == [[]] * 50
    assert made.enter(LifecyclePhase.STARTING, 5.0, UNIX_MS) == []
    (left,) = made.enter(LifecyclePhase.FAILING_OVER, 5.0, UNIX_MS)
    assert left == StatesChanged({PlainNodeId(1): NodeLiveness.FAILING_OVER}, frozenset())


def test_new_members_are_asked_until_heard() -> None:
    """Goal: the first view does not depend on one message. How: stay silent, then answer."""
    made = FailureDetector(life(1), 7, GossipOptions(), random.Random(1), 0.0)
    effects = made.nodes_changed([life(1), life(2)], 0.0, UNIX_MS)
    assert [e.peers for e in effects if isinstance(e, RequestGossip)] == [[2]]

    def asks(first: int, last: int) -> int:
        ticks = [made.tick(tick / 10, UNIX_MS, is_connected) for tick in range(first, last)]
        return sum(isinstance(effect, RequestGossip) for effects in ticks for effect in effects)

    assert asks(1, 11) == 2
    made.received(gossip(beat(2, 1)), 1.0)
    assert asks(11, 15) == 0


def test_one_message_per_tick_to_few_peers() -> None:
    """Goal: the load of gossip does not grow with the cluster. How: 30 peers, count."""
    members = [life(node) for node in range(2, 32)]
    made = detector(*members)
    for member in members:
        made.received(gossip(beat(member.id, 1)), 0.0)
    sent: set[int] = set()
    for tick in range(1, 8):
        (send,) = sends(made.tick(tick / 10, UNIX_MS, is_connected))
        assert len(send.peers) == len(set(send.peers)) == GossipOptions().peers_per_tick
        assert len(send.gossip.nodes) == 30
        sent.update(send.peers)
    assert len(sent) > 8


def test_leadership_is_sent_at_once_and_again_later() -> None:
    """Goal: a change goes to all live nodes, and the whole table goes out every tenth tick.

    How: announce, flush, tick.
    """
    made = detector(life(2), life(3))
    entry = leadership(4, 9)
    assert made.announce(entry) == [LeadersChanged({PartitionId(4): entry})]
    assert made.announce(leadership(4, 8, node=2)) == []
    (urgent,) = sends(made.flush(0.0, UNIX_MS))
    assert (sorted(urgent.peers), urgent.gossip.leaderships) == ([2, 3], (entry,))
    sent = [
        sends(made.tick(tick / 10, UNIX_MS, is_connected))[0].gossip.leaderships
        for tick in range(1, 21)
    ]
    assert [bool(entries) for entries in sent] == [
        tick < NEWS_MESSAGES or tick % 10 == 0 for tick in range(1, 21)
    ]
    assert made.answer(2.0, UNIX_MS).leaderships == (entry,)


def test_leader_table_is_bounded_per_message() -> None:
    """Goal: a large table travels in parts, and every part comes. How: more than three parts."""
    count = LEADERSHIPS_PER_MESSAGE_MAX * 3 + 5
    table = LeaderTable()
    assert table.merge(leadership(partition, 1) for partition in range(count))
    assert not table.merge([leadership(0, 1, node=2)])
    for take in (table.take_stretch, table.take_news):
        parts = [take() for _ in range(4)]
        assert all(len(part) <= LEADERSHIPS_PER_MESSAGE_MAX for part in parts)
        assert {entry.partition for part in parts for entry in part} == set(range(count))


@pytest.mark.parametrize(
    ("steps_s", "elapsed_s", "was_away"),
    [
        ([0.1, 0.2, 0.3], 0.3, False),
        ([0.1, 0.35], 0.35, False),
        ([0.1, 60.0], 0.1 + STEP_TICKS_MAX * 0.1, True),
        ([0.1, 0.05, 0.2], 0.2, False),
    ],
)
def test_patient_time(steps_s: list[float], elapsed_s: float, was_away: bool) -> None:
    """Goal: a gap counts for a few ticks only, and time never goes back. How: table of steps."""
    time = PauseAwareClock(0.1, 0.0)
    cut = [time.step(now) for now in steps_s]
    assert cut[-1] is was_away
    assert time.at(max(steps_s)) == pytest.approx(elapsed_s)
    assert time.at(0.0) == pytest.approx(elapsed_s)


def test_gossip_survives_the_wire() -> None:
    """Goal: gossip survives encoding, enums included. How: encode and decode each kind."""
    message = gossip(beat(1, 3), beat(2, 4), lonely=True, leaderships=(leadership(1, 2),))
    method = rpc_catalog.method_of(message)
    assert method.request_decoder.decode(rpc_catalog.encode(message)) == message
    with pytest.raises(msgspec.DecodeError):
        method.request_decoder.decode(rpc_catalog.encode(gossip(beat(1, 3)))[:-1])


def test_full_disks_are_reported() -> None:
    """Goal: each node knows whose disk is full, and since when. How: one detector reports a full
    disk to another, then free space, then a full disk again, and then leaves the cluster.
    """
    first, second = (
        detector(life(2)),
        FailureDetector(life(2), 7, GossipOptions(), random.Random(2), 0.0),
    )
    second.nodes_changed([life(1), life(2)], 0.0, UNIX_MS)
    for now in (1.0, 3.0):
        second.own_disk(True, now)
        first.received(second.answer(now, UNIX_MS), now)
    assert first.full_disks(4.0) == second.full_disks(4.0) == {2: 3.0}
    second.own_disk(False, 5.0)
    first.received(second.answer(5.0, UNIX_MS), 5.0)
    assert not first.full_disks(5.0) and not second.full_disks(5.0)
    second.own_disk(True, 6.0)
    first.received(second.answer(6.0, UNIX_MS), 6.0)
    first.nodes_changed([life(1)], 7.0, UNIX_MS)
    assert not first.full_disks(7.0)
