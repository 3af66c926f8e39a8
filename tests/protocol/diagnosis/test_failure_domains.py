"""Findings count hosts and zones, not only nodes."""

from __future__ import annotations

from dataclasses import replace as replaced

import pytest
from msgspec.structs import replace

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis import facts as f
from restate_node.types.diagnosis.facts import (
    ClusterFacts,
)
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.nodes import (
    MEMBER_ROLES,
    MetadataServerState,
    NodeLocation,
)
from tests.protocol.diagnosis.test_evaluation import (
    N1_TAKES_OVER,
    changed,
    copies,
    layout,
    member,
    silent,
)


def with_member(facts: ClusterFacts) -> ClusterFacts:
    """N4 is a further member on the host of N3."""
    name = "n3/member-2"
    fourth = replaced(
        facts.layout.members[2],
        name=name,
        current_generation=GenerationalNodeId(4, 1),
        roles=MEMBER_ROLES,
        metadata_server_state=MetadataServerState.PROVISIONING,
    )
    grown = layout(members=(*facts.layout.members, fourth))(facts)
    return replace(grown, nodes=(*facts.nodes, f.NodeFacts(name)))


def test_failures_count_hosts() -> None:
    """Goal: a dead host is one finding, and two members are no two copies. How: a fourth node
    on the third host.
    """
    assert judge(changed([with_member])).findings == ()
    facts = changed([with_member, N1_TAKES_OVER])
    silences = tuple(f.UnresponsiveNode(one.name, "refused", True) for one in facts.nodes[2:])
    (finding,) = judge(replace(facts, nodes=facts.nodes[:2], silences=silences)).findings
    assert finding.summary.startswith("N3 and N4 (all members of n3) are down: calls continue")
    assert finding.remedy.command == "restatectl nodes retire N3"
    (finding,) = judge(replace(facts, nodes=facts.nodes[:3], silences=silences[1:])).findings
    assert "restarts the others" in finding.remedy.action
    (finding,) = judge(changed([with_member, copies(2, (1, 3, 4))])).findings
    assert "the loss of one host would stop 3 logs" in finding.summary
    assert finding.subjects == ("N1", "N3")


def in_zones(facts: ClusterFacts) -> ClusterFacts:
    """Each node is in a zone of its own, and N4 is another host in that of N3."""
    facts = member(4, name="n4")(with_member(facts))
    for number, zone in enumerate("abcc", start=1):
        facts = member(number, location=NodeLocation("eu", zone))(facts)
    return replace(facts, nodes=(*facts.nodes[:3], f.NodeFacts("n4")))


@pytest.mark.parametrize(
    ("refused", "timed_out", "is_zone", "retired"),
    [
        ((3, 4), (), True, "N3 N4"),
        ((), (3, 4), True, "N3 N4"),
        ((3,), (4,), True, "N3 N4"),
        ((3,), (), False, "N3"),
    ],
)
def test_a_whole_zone_is_named(
    refused: tuple[int, ...], timed_out: tuple[int, ...], is_zone: bool, retired: str
) -> None:
    """Goal: the remedy replaces the zone, however its nodes fail. How: table."""
    facts = changed([in_zones, N1_TAKES_OVER, silent(*refused, *timed_out)])
    silences = [
        f.UnresponsiveNode(f"n{n}", "a reason", n in refused) for n in (*refused, *timed_out)
    ]
    findings = judge(replace(facts, silences=tuple(silences))).findings
    assert len(findings) == bool(refused) + bool(timed_out)
    for finding in findings:
        assert finding.summary.startswith("The whole zone eu.c is down. ") == is_zone
        assert ("start new nodes" in finding.remedy.action) == is_zone
        assert finding.remedy.command == f"restatectl nodes retire {retired}"
