"""Clusters come into being in the simulator: any addresses, any order, any founder, one cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random
from typing import TypeAlias

import pytest

from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.runtime.simulated.patching import patched
from restate_node.sim.checkers import no_split_brain
from restate_node.sim.formation import SHARED_NAME, EarlyCrash, Formation, choose
from restate_node.sim.formation_run import form_cluster
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Timeline
from restate_node.sim.mutants.catalog import MUTANTS
from restate_node.sim.mutants.formation import hasty_founder, name_is_one_node
from restate_node.sim.world import World, WorldOptions

HOSTS = ("n1", "n2", "n3")
FORMED_WITHIN_S = 60.0
Known: TypeAlias = dict[str, tuple[str, ...]]
"""The configured addresses of each host."""


def form(formation: Formation, seed: int) -> Sequence[str]:
    """Findings, after all nodes are ready or the time is over."""
    findings: list[str] = []
    recorders: list[Recorder] = []

    async def main(loop: SimLoop) -> None:
        recorder = Recorder(loop, Timeline(loop.trace))
        recorders.append(recorder)
        options = WorldOptions(HOSTS, partitions=1, formation=formation)
        world = World(loop, options, recorder, findings.append, lambda _: None)
        forming = asyncio.ensure_future(form_cluster(world, formation, loop.streams.stream("boot")))
        while not (forming.done() and world.all_ready):
            await asyncio.sleep(0.25)
            if recorder.now() > FORMED_WITHIN_S:
                findings.append(f"ready are only {[life.name for life in world.lives]}")
                return
        forming.result()

    with NodeLogs().captured():
        simulate(seed, main)
    return [*findings, *no_split_brain.CHECKER.find(recorders[0].history)]


ALL = frozenset(HOSTS)
SAME: Known = dict.fromkeys(HOSTS, HOSTS)
OWN_FIRST: Known = {host: (host, *(other for other in HOSTS if other != host)) for host in HOSTS}
ONE_NAME: Known = dict.fromkeys(HOSTS, (SHARED_NAME,))
ONLY_FIRST: Known = dict.fromkeys(HOSTS, HOSTS[:1])
TOGETHER = tuple((host, 0.0) for host in HOSTS)
N1_ALONE = (("n1", 0.0), ("n2", 14.0), ("n3", 0.5))
BACKWARDS = tuple((host, 2.0) for host in reversed(HOSTS))

CASES = {
    "one name for all, provisioned at one of them": Formation(
        ONE_NAME, TOGETHER, frozenset(), ("n2",)
    ),
    "one name for all, auto-provision on all": Formation(ONE_NAME, BACKWARDS, ALL),
    "own address first, auto-provision on all": Formation(OWN_FIRST, TOGETHER, ALL),
    "own address first, one after the other": Formation(OWN_FIRST, BACKWARDS, ALL),
    "the founder is not the first address": Formation(SAME, TOGETHER, frozenset({"n2"})),
    "it starts before the first address": Formation(SAME, BACKWARDS, frozenset({"n3"})),
    "provisioned at another node than the only address": Formation(
        ONLY_FIRST, TOGETHER, frozenset(), ("n2",)
    ),
    "provisioned at all nodes at once": Formation(ONLY_FIRST, TOGETHER, frozenset(), HOSTS),
    "the first starts long before the others": Formation(SAME, N1_ALONE, frozenset({"n1"})),
    "a cluster of one is down when the others start": Formation(
        SAME, N1_ALONE, ALL, death=EarlyCrash("n1", 13.0, 14.0)
    ),
    "the founder dies in the middle": Formation(
        OWN_FIRST, TOGETHER, ALL, (), EarlyCrash("n1", 0.4, 5)
    ),
}


@pytest.mark.slow_after(3)
@pytest.mark.medium
@pytest.mark.parametrize("case", CASES)
def test_one_cluster_comes_of_it(case: str) -> None:
    """Goal: typical setups form one cluster. How: cases that once formed none, or several."""
    assert form(CASES[case], 1) == []


FURTHER_SEEDS = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(10, 30)]


@pytest.mark.slow_after(3)
@pytest.mark.medium
@pytest.mark.parametrize("seed", [*range(10), *FURTHER_SEEDS, 72, 200, 259, 331, 397, 491])
def test_one_cluster_whatever_the_addresses(seed: int) -> None:
    """Goal: nodes find each other and are one cluster. How: the formation of the seed. The last
    seeds made two clusters while a node that had founded one was down; 331 ended a node, because
    the metadata servers had no leader for a while.
    """
    assert form(choose(HOSTS, Random(seed)), seed) == []


@pytest.mark.parametrize("seed", [87, 107])
def test_a_late_answer_does_not_replace_newer_words(seed: int) -> None:
    """Goal: the order in which a node said things counts, not that of their arrival. How: seeds
    that made two clusters, because an answer from before a candidacy arrived last.
    """
    assert form(CASES["own address first, auto-provision on all"], seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", [mutant.name for mutant in (name_is_one_node, hasty_founder)])
def test_planted_bugs_are_found(name: str) -> None:
    """Goal: these checks have teeth. How: seeds until one fails."""
    with patched(MUTANTS[name].patches):
        assert any(form(choose(HOSTS, Random(seed)), seed) for seed in range(30))
