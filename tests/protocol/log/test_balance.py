"""Log servers that join later get their share, and then the logs stay."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from restate_node.protocol.log.balance import next_move
from restate_node.protocol.log.placement import KeepSegment, judge_log
from restate_node.types.ids import GenerationalNodeId, LogId, PlainNodeId, Version
from restate_node.types.log.chains import Chain, Logs
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import NodeLocation
from tests.protocol.log.test_log_placement import cluster, default, segment

WRITERS = [GenerationalNodeId(PlainNodeId(number), 1) for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("states", "zones", "unfit", "shares", "moves"),
    [
        ("www", "", (), [12, 12, 12], 0),
        ("wwww", "", (), [9, 9, 9, 9], 9),
        ("wwwwww", "", (), [6, 6, 6, 6, 6, 6], 18),
        ("w" * 15, "", (), [4, 4, 4, *[2] * 12], 24),
        ("wwwr", "", (), [12, 12, 12, 0], 0),
        ("wwwww", "", (4,), [9, 9, 9, 0, 9], 9),
        ("wwww", "", (2,), [12, 12, 12, 0], 0),
        ("wwww", "abca", (), [6, 12, 12, 6], 6),
    ],
)
def test_shares(
    states: str, zones: str, unfit: tuple[PlainNodeId, ...], shares: list[int], moves: int
) -> None:
    """Goal: even shares with few moves, none of which the placement undoes. How: three writers
    have twelve logs on their own nodes, and move in turn.
    """
    nodes, provider = cluster(states), default()
    for node, zone in zip(nodes.all_nodes(), zones, strict=False):
        nodes = nodes.updated(replace(node, location=NodeLocation.parse(f"r.{zone}")), None)
        provider = replace(provider, replication=ReplicationProperty.parse("{zone: 2}"))

    def chain(log: LogId, nodeset: tuple[int, ...]) -> Chain:
        tail = segment("1", sequencer=WRITERS[log % 3])
        params = replace(tail.params, nodeset=nodeset, replication=provider.replication)
        return Chain((replace(tail, params=params),))

    chains, made = {LogId(log): chain(LogId(log), (1, 2, 3)) for log in range(12)}, 0
    for writer in WRITERS * 30:
        if move := next_move(Logs(Version(1), dict(chains), provider), nodes, writer, unfit):
            log, decision = move
            chains[log], made = chain(log, decision.nodeset), made + 1
            assert isinstance(judge_log(log, chains[log], provider, nodes, writer), KeepSegment)
    counts = Counter(node for one in chains.values() for node in one.tail.params.nodeset)
    assert ([counts[node.id] for node in nodes.all_nodes()], made) == (shares, moves)
