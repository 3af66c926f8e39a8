"""A cluster serves while a majority can talk, and the planted bugs are found."""

from __future__ import annotations

from itertools import permutations
from random import Random

import pytest

from restate_node.runtime.simulated.links import FirewallRule
from restate_node.sim.links.checker import NodeAnswers, Round, violations
from restate_node.sim.links.faults import (
    HARMLESS,
    JUMBO_FRAMES_LOST,
    WRONG_MTU,
    NetworkFault,
    choose_links,
    host_names,
)
from restate_node.sim.links.run import run_seed
from restate_node.sim.mutants.demotions import MUTANTS

THREE, FIVE = host_names(3), host_names(5)
DROP, REJECT, DROP_NEW = FirewallRule
MEMBERS = {f"{host}b": (host, 2) for host in THREE}
slow = pytest.mark.slow


def links(text: str) -> tuple[tuple[str, str], ...]:
    return tuple(tuple(f"n{end}" for end in link.split(">")) for link in text.split())


CANNOT_CALL = NetworkFault(THREE, links("2>1 2>3"), DROP)
PORT_CLOSED = NetworkFault(THREE, links("2>1 3>1"), REJECT, restarted="n1")
LARGE_LOST = NetworkFault(THREE, links("3>1 3>2 1>3 2>3"), WRONG_MTU)
JUMBO_LOST = NetworkFault(THREE, links("1>2 1>3"), JUMBO_FRAMES_LOST)
ONE_LINK = NetworkFault(THREE, links("1>2"), WRONG_MTU)
STATEFUL = NetworkFault(THREE, links("1>3 2>3"), DROP_NEW, restarted="n1")
FLAPPING = NetworkFault(THREE, links("2>1 3>1"), DROP, 120, flaps=(6, 12))
REVERTED = NetworkFault(THREE, (), DROP, reverted="n1")
WHOLE_HOST = NetworkFault(
    THREE, links("2>1 2b>1 3>1 3b>1 2>1b 2b>1b 3>1b 3b>1b"), DROP, members=MEMBERS
)


@pytest.mark.parametrize(
    ("fault", "unhealthy"),
    [
        pytest.param(CANNOT_CALL, ["n2"], id="cannot call", marks=slow),
        pytest.param(PORT_CLOSED, ["n1"], id="port closed", marks=slow),
        pytest.param(LARGE_LOST, ["n3"], id="large packets lost", marks=slow),
        pytest.param(STATEFUL, ["n3"], id="only new connections blocked", marks=slow),
        pytest.param(JUMBO_LOST, ["n1"], id="jumbo frames lost", marks=slow),
        pytest.param(ONE_LINK, [], id="large packets take a detour", marks=slow),
        pytest.param(FLAPPING, ["n1"], id="flapping", marks=slow),
        pytest.param(REVERTED, ["n1"], id="reverted disk", marks=slow),
        pytest.param(WHOLE_HOST, ["n1", "n1b"], id="members", marks=slow),
    ],
)
def test_a_half_connected_node_gives_up_its_work(fault: NetworkFault, unhealthy: list) -> None:
    """Goal: G1 to G4 hold, and only that node fails its health check. How: the table."""
    result = run_seed(1, fault=fault)
    assert result.findings == ()
    assert [one.node for one in result.rounds[-1].nodes if not one.is_healthy] == unhealthy


@slow
@pytest.mark.parametrize("seed", range(100))
def test_firewalls_between_five_nodes(seed: int) -> None:
    """Goal: G1 to G4 hold with three copies. How: any links outside of a majority."""
    fault = NetworkFault(FIVE, choose_links(Random(seed), FIVE, {}), (DROP, REJECT)[seed % 2])
    assert run_seed(seed, fault=fault).findings == ()


@slow
@pytest.mark.parametrize("poor", [links("1>2 1>3 2>1 3>1"), tuple(permutations(THREE, 2))])
@pytest.mark.parametrize("quality", HARMLESS)
def test_poor_links_move_no_leader(quality: str, poor: tuple) -> None:
    """Goal: slow is not broken. How: ten minutes, on the links of one node or of all."""
    assert run_seed(1, fault=NetworkFault(THREE, poor, HARMLESS[quality], 605)).findings == ()


@slow
@pytest.mark.parametrize("seed", [2, 19, 38])
def test_hidden_links_are_found_together(seed: int) -> None:
    """Goal: the failover is in time. How: a stateful firewall blocks several links."""
    result = run_seed(seed)
    assert (result.fault.effect, result.findings) == (DROP_NEW, ())


@slow
@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_planted_bug_is_found(mutant: str) -> None:
    """Goal: the checker notices a wrong health check. How: a node loses large packets."""
    findings = run_seed(1, MUTANTS[mutant].patches, fault=JUMBO_LOST).findings
    assert findings[0].startswith("G1 violated")


@pytest.mark.parametrize(
    ("early", "late", "elections", "codes"),
    [
        ("ok waits waits", "ok ok 503", 0, []),
        ("ok ok ok", "ok ok waits", 0, ["G1"]),
        ("ok ok ok", "ok 503 503", 0, ["G2"]),
        ("ok ok ok", "ok ok ok", 1, ["G3"]),
    ],
)
def test_the_checker(early: str, late: str, elections: int, codes: list[str]) -> None:
    """Goal: only the rounds from 30 s on count. How: the answers after 25, 30 and 35 s."""

    def answers(text: str) -> list[NodeAnswers]:
        said = zip(THREE, text.split(), strict=True)
        return [NodeAnswers(n, n, word != "503", (0,) * (word != "ok")) for n, word in said]

    seen = ((25, early, 0), (30, "ok ok ok", 2), (35, late, 2 + elections))
    rounds = [Round(at, answers(text), count) for at, text, count in seen]
    assert [finding[:2] for finding in violations(rounds)] == codes
