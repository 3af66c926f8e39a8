"""No incident goes worse with the cluster's automation than without it."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from itertools import product

import pytest

from restate_node.runtime.ports import Swimlane
from restate_node.runtime.simulated.links import FirewallRule
from restate_node.runtime.simulated.patching import patched, replaced
from restate_node.sim.incidents import run as incident_run
from restate_node.sim.incidents.comparison import Comparison, compare
from restate_node.sim.incidents.faults import EVENTS, FAULTS, SATURATED, Event, Fault
from restate_node.sim.incidents.run import IncidentResult, run_incident
from restate_node.sim.mutants.automation import MECHANISMS, new_connections_are_tested
from tests.sim.test_sim_links import DROP, REJECT, links

slow = pytest.mark.slow
EXPIRED = FAULTS["certificates expire"]


EXCEPTIONS = {
    # A paused node and a lost machine look the same until the pause ends, and this failover takes
    # longer than the pause. It may cost the calls of three seconds.
    ("disks are slow", "pause"): (9, 0),
    # No connection opens in time, so the link is lost, and one of its ends is given up. Only calls
    # during the fault may fail, and each running step may repeat once.
    ("links are slow", "reset link"): (135, 15),
    # The link is lost here, too. Demotion saves most of the calls that would fail, and the steps
    # that run on the demoted node repeat once.
    ("certificates expire", "reset link"): (9, 7),
}
"""The incidents in which G5 does not hold, with the most failed calls and repeated steps."""


@slow
@pytest.mark.parametrize(("fault", "event"), list(product(FAULTS, EVENTS)))
def test_no_mechanism_makes_it_worse(fault: str, event: str) -> None:
    """Goal: G5. How: three seeds, with and without each mechanism. `-s` prints the counts."""
    comparison = compare(FAULTS[fault], EVENTS[event], MECHANISMS)
    print(f"{fault} | {event} | {comparison}")
    if (limits := EXCEPTIONS.get((fault, event))) is None:
        assert list(comparison.violations()) == []
    else:
        for run in comparison.runs:
            assert run.failed <= limits[0] and run.repeated <= limits[1] and not run.findings


async def reset_appends(site, _, host: str) -> None:
    for peer in site.world.hosts:
        site.world.network.reset(host, peer, Swimlane.APPEND)


@pytest.mark.slow
@pytest.mark.parametrize(
    "event", [EVENTS["pause"], EVENTS["query"], reset_appends], ids=["pause", "query", "reset"]
)
def test_open_connections_carry_all_calls(event: Event) -> None:
    """Goal: no call fails, and no node is given up. How: no new connection opens."""
    result = run_incident(1, EXPIRED, event)
    assert (result.failed, result.repeated, result.findings) == (0, 0, ())
    assert any("sharing an open one" in line for line in result.reports)
    assert not [line for line in result.reports if "demoted" in line or "broken" in line]


def for_five_seconds(blocked: str, rule: FirewallRule) -> Fault:
    async def fault(site, _) -> None:
        for client, server in links(blocked):
            site.world.network.block(client, server, rule)
        await asyncio.sleep(5)

    return fault


@pytest.mark.slow
@pytest.mark.parametrize("rule", [REJECT, DROP])
@pytest.mark.parametrize("blocked", ["1>3 2>3", "3>1 3>2", "2>1 3>1", "1>2 1>3", "1>2 2>1"])
def test_a_fault_of_five_seconds_repeats_no_step(blocked: str, rule: FirewallRule) -> None:
    """Goal: nor does it fail a call. How: a node's port, its own connections, or one link."""
    result = run_incident(1, for_five_seconds(blocked, rule), EVENTS["alone"])
    assert (result.failed, result.repeated, result.findings) == (0, 0, ())
    assert not [line for line in result.reports if "demoted" in line or "should lead" in line]


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [4, 9])
@pytest.mark.parametrize("host", ["n1", "n2", "n3"])
def test_a_node_that_was_isolated_deposes_nobody(host: str, seconds: int) -> None:
    """Goal: only its own partition gets a new leader, once. How: cut both directions, while each
    node runs about five steps.
    """

    async def fault(site, _) -> None:
        site.world.network.partition([[host], sorted(set(site.world.hosts) - {host})])
        await asyncio.sleep(seconds)

    result = run_incident(3, fault, EVENTS["alone"])
    assert len([line for line in result.reports if "should lead" in line]) == 1
    assert result.repeated <= 7 and result.findings == ()


@slow
def test_a_controller_that_was_paused_does_not_fight_its_successor() -> None:
    """Goal: its partitions move once. How: it pauses, and finds itself without leaders."""

    async def fault(site, _) -> None:
        site.world.pause("n1")
        await asyncio.sleep(5)
        site.world.resume("n1")
        await asyncio.sleep(4.5)

    moves = []

    def note(line: str) -> None:
        if " n1#" in line and "should lead" in line and float(line.split()[0]) < 25:
            moves.append(line)

    with patched([replaced(incident_run, "SITE", replace(incident_run.SITE, partitions=12))]):
        result = run_incident(1, fault, EVENTS["alone"], sink=note)
    assert [line for line in moves if "fewer than" in line or "more than" in line] == []
    assert result.findings == ()


@slow
def test_sidecars_restart_in_turn() -> None:
    """Goal: no node fails its check for another one. How: each port refuses for five seconds."""

    async def fault(site, rng) -> None:
        for blocked in ("2>1 3>1", "1>2 3>2", "1>3 2>3"):
            await for_five_seconds(blocked, REJECT)(site, rng)
            site.world.network.heal()
            await asyncio.sleep(5)

    result = run_incident(1, fault, EVENTS["alone"])
    assert (result.failed, result.repeated, result.findings) == (0, 0, ())
    assert not [line for line in result.reports if "ask another node" in line]


@slow
@pytest.mark.parametrize("host", ["n1", "n3"])
def test_a_queue_of_a_second_and_a_half_moves_no_leader(host: str) -> None:
    """Goal: slow is not broken. How: the links of the controller or of another node."""

    async def fault(site, _) -> None:
        for other in sorted(set(site.world.hosts) - {host}):
            site.world.network.shape(host, other, SATURATED)
        await asyncio.sleep(90)

    result = run_incident(1, fault, EVENTS["alone"])
    assert (result.repeated, result.findings) == (0, ())
    assert not [line for line in result.reports if "demoted" in line or "should lead" in line]


@slow
def test_the_comparison_finds_tests_of_new_connections() -> None:
    """Goal: it fails for a mechanism that does harm. How: plant one, and reset a connection."""
    bug = new_connections_are_tested.patches
    comparison = compare(EXPIRED, EVENTS["reset connection"], MECHANISMS, bug=bug)
    assert any(line.startswith("G5 violated") for line in comparison.violations())


@slow
def test_a_mechanism_without_a_sign_changes_nothing() -> None:
    """Goal: the comparison may skip those runs. How: remove all mechanisms that have not acted."""
    with_all = run_incident(1, FAULTS["links are slow"], EVENTS["query"])
    idle = [one for one in MECHANISMS if not any(one.sign in line for line in with_all.reports)]
    patches = [patch for one in idle for patch in one.removal.patches]
    assert idle and run_incident(1, FAULTS["links are slow"], EVENTS["query"], patches) == with_all


@pytest.mark.parametrize("count", ["failed", "repeated"])
@pytest.mark.parametrize(
    ("ours", "theirs", "is_worse"),
    [
        ((0, 0, 0), (9, 9, 9), False),
        ((1, 1, 1), (0, 0, 0), False),
        ((0, 0, 9), (0, 0, 0), True),
        ((9, 9, 9), (2, 5, 8), False),
        ((12, 12, 12), (2, 5, 8), True),
    ],
)
def test_the_checker(count: str, ours: tuple, theirs: tuple, is_worse: bool) -> None:
    """Goal: only a difference beyond the spread counts. How: the counts of three seeds."""
    quiet = IncidentResult(100, 0, 0, frozenset(), ())
    runs, others = ([replace(quiet, **{count: n}) for n in counts] for counts in (ours, theirs))
    assert bool(list(Comparison(runs, {"it": others}).violations())) is is_worse
