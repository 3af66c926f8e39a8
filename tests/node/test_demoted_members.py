"""The connections of a host avoid its demoted members."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from restate_node.node.members.supervisor import MemberSupervisor
from restate_node.runtime.watch import Watch
from restate_node.types.nodes import NodesConfiguration
from tests.protocol.gossip.test_demotion import cluster


@pytest.mark.parametrize(
    ("demoted", "chosen"), [((), {None, 2}), ((2,), {None}), ((1,), {2}), ((1, 2), {None})]
)
def test_a_demoted_member_gets_no_connections(demoted: tuple, chosen: set) -> None:
    """Goal: a host's health check speaks for all its connections. How: a host of two members."""
    nodes = Watch(NodesConfiguration(1, "c", cluster(1, has_members=True)))
    first = SimpleNamespace(
        options=SimpleNamespace(node_name="h0"), cache=SimpleNamespace(nodes=nodes)
    )
    supervisor = MemberSupervisor(first, SimpleNamespace(further=(2,)), None)
    supervisor._members[2] = SimpleNamespace(load=lambda: 0, passed=0)
    supervisor._demoted.set(frozenset(demoted))
    assert {supervisor.choose(None) for _ in range(4)} == chosen
