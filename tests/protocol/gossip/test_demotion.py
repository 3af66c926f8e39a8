"""Which nodes are demoted, as a table. `1>2` is a broken link without a detour, `1~2` has one."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations

import pytest

from restate_node.protocol.gossip.demotion import DemotionTimer, nodes_to_demote
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.log.chains import (
    Chain,
    Logs,
    ProviderConfiguration,
    ProviderKind,
    ReplicatedParams,
    ReplicatedSegment,
)
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.gossip import BrokenLink
from restate_node.types.nodes import (
    MEMBER_ROLES,
    MetadataServerState,
    Node,
    NodeLocation,
    NodesConfiguration,
    Role,
    StorageState,
)


def cluster(hosts: int, *, has_members: bool = False) -> dict[int, Node]:
    """The second member of the host of node n is node n + `hosts`."""
    nodes = [(f"h{n}", frozenset(Role)) for n in range(hosts)]
    nodes += [(f"h{n}/member-2", MEMBER_ROLES) for n in range(hosts) if has_members]
    return {
        n: Node(name, GenerationalNodeId(n, 1), f"http://n{n}:5122/", roles)
        for n, (name, roles) in enumerate(nodes, start=1)
    }


def demoted(
    nodes: dict[int, Node], links: str, dead: tuple[int, ...] = (), logs: Logs | None = None
) -> set[int]:
    broken = [BrokenLink(int(a), int(b), 9 if how == "~" else None) for a, how, b in links.split()]
    living = nodes.keys() - dead
    return set(nodes_to_demote(NodesConfiguration(1, "c", nodes), living, broken, logs))


@pytest.mark.parametrize(
    ("hosts", "links", "dead", "expected"),
    [
        pytest.param(3, "1~2 2~1", (), set(), id="a detour suffices"),
        pytest.param(3, "1>2 1>3", (), {1}, id="cannot call"),
        pytest.param(3, "2>1 3>1", (), {1}, id="cannot be called"),
        pytest.param(3, "2>1 2>3 3>1 3>2", (), set(), id="no majority"),
        pytest.param(3, "1>2", (3,), set(), id="the dead are no majority"),
        pytest.param(2, "1>2", (), set(), id="half is no majority"),
        pytest.param(4, "1>3 1>4 2>3 2>4", (), set(), id="two halves"),
        pytest.param(5, "4~2 4~3 4>5 1~5 3~5", (), {5}, id="two relays would be needed"),
        pytest.param(5, "1>5 1~2 1~3 2~5 2~4", (), {1}, id="the majority without detours stays"),
        pytest.param(5, "1>2 1>3 1>4", (5,), {1}, id="one more is dead"),
    ],
)
def test_the_minority_is_demoted(hosts: int, links: str, dead: tuple, expected: set) -> None:
    """Goal: the nodes that remain can all call each other. How: the table."""
    assert demoted(cluster(hosts), links, dead) == expected


@pytest.mark.parametrize(
    ("links", "expected"),
    [
        pytest.param("1>2 1>3 1>5 1>6 4>2 4>3 4>5 4>6", {1, 4}, id="a host"),
        pytest.param("1>4 2>4 3>4 5>4 6>4 1>5 2>5 3>5 4>5 6>5", {4, 5}, id="members of two hosts"),
    ],
)
def test_a_member_does_not_stand_for_its_host(links: str, expected: set) -> None:
    """Goal: the majority is one of hosts. How: three hosts with two members each."""
    assert demoted(cluster(3, has_members=True), links) == expected


@pytest.mark.parametrize("role", [Role.ADMIN, Role.HTTP_INGRESS])
def test_the_only_node_with_a_role_stays(role: Role) -> None:
    """Goal: a demotion causes no outage. How: nobody can call the only node with the role."""
    nodes = cluster(3)
    nodes |= {n: replace(nodes[n], roles=frozenset(Role) - {role}) for n in (2, 3)}
    assert demoted(nodes, "2>1 3>1") == set()


@pytest.mark.parametrize(
    ("zones", "replication", "nodeset", "links", "expected"),
    [
        pytest.param("aaa", "2", "123", "2>1 3>1", {1}, id="two copies"),
        pytest.param("aaa", "3", "123", "2>1 3>1", set(), id="the third copy is out of reach"),
        pytest.param("aaa", "3", "123", "1>2 1>3", {1}, id="the third copy can still be called"),
        pytest.param("abb", "{zone: 2}", "123", "2>1 3>1", set(), id="the last of its zone"),
        pytest.param("aab", "{zone: 2}", "123", "2>1 3>1", {1}, id="its zone has another"),
        pytest.param("aab", "{zone: 2}", "123", "1>3 3>1", {1}, id="the end that can be spared"),
        pytest.param("aaaaa", "2", "345", "1>4 2>4 3>4 1>5 2>5 3>5", set(), id="no seal"),
        pytest.param("aaaaa", "2", "234", "1>4 2>4 3>4 1>5 2>5 3>5", {4, 5}, id="a seal"),
    ],
)
def test_the_rest_must_continue_the_logs(
    zones: str, replication: str, nodeset: str, links: str, expected: set
) -> None:
    """Goal: a demotion stops no log. How: the table, with one log."""
    nodes = {
        n: replace(
            node, location=NodeLocation("r", zones[n - 1]), storage_state=StorageState.READ_WRITE
        )
        for n, node in cluster(len(zones)).items()
    }
    copies = ReplicationProperty.parse(replication)
    params = ReplicatedParams(1, GenerationalNodeId(1, 1), copies, tuple(map(int, nodeset)))
    chains = {0: Chain((ReplicatedSegment(1, 0, params),))}
    logs = Logs(1, chains, ProviderConfiguration(ProviderKind.REPLICATED, copies))
    assert demoted(nodes, links, logs=logs) == expected


@pytest.mark.parametrize(("voters", "expected"), [("123", {4, 5}), ("345", set())])
def test_the_rest_needs_a_majority_of_the_voters(voters: str, expected: set) -> None:
    """Goal: new leaders can claim their epochs. How: five hosts, of which three vote."""
    nodes = cluster(5)
    for voter in map(int, voters):
        nodes[voter] = replace(nodes[voter], metadata_server_state=MetadataServerState.MEMBER)
    assert demoted(nodes, "1>4 2>4 3>4 1>5 2>5 3>5") == expected


@pytest.mark.parametrize(
    ("outside", "expected"),
    [
        pytest.param("######" + "." * 20, "." * 26, id="five seconds"),
        pytest.param("#" * 8 + "." * 12, "......" + "D" * 12 + "..", id="it lasts, then probation"),
        pytest.param("####....####.", "...........DD", id="two faults add up"),
        pytest.param("####" + "." * 60 + "####", "." * 68, id="but only within a minute"),
        pytest.param("####...###...", "." * 13, id="never after the fault"),
    ],
)
def test_when_a_node_is_demoted(outside: str, expected: str) -> None:
    """Goal: only while it is outside, after six seconds of a minute. How: one sign a second."""
    timer, seen = DemotionTimer(), ""
    for second, sign in enumerate(outside):
        timer.observe(second, is_outside=sign == "#", is_needed=False)
        seen += ".D"[timer.is_demoted]
    assert seen == expected


def test_the_search_finds_each_majority_of_five_hosts() -> None:
    """Goal: the greedy search loses nothing. How: all 1,024 sets of conflicts, by brute force."""
    nodes = cluster(5)
    pairs = list(combinations(nodes, 2))
    groups = [set(group) for size in (5, 4, 3) for group in combinations(nodes, size)]
    for conflicts in (some for size in range(11) for some in combinations(pairs, size)):
        sound = [group for group in groups if not any(map(group.issuperset, conflicts))]
        left = nodes.keys() - demoted(nodes, " ".join(f"{a}>{b}" for a, b in conflicts))
        assert (left in sound and len(left) == len(sound[0])) if sound else len(left) == 5
