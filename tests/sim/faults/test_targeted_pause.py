"""The ambush: whom it strikes, when, and that it lets go again."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from restate_node.protocol.leadership import Leadership
from restate_node.runtime.simulated.hosts import current_incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.objects import SimObjectStore
from restate_node.sim.faults.targeted_pause import AMBUSHES_MAX, FROZEN_SECONDS, TargetedPause
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Timeline
from tests.worlds import simulated


class Hosts:
    """Remembers what was done to them."""

    def __init__(self) -> None:
        self.deeds: list[str] = []

    def pause(self, host: str) -> None:
        self.deeds.append(f"pause {host}")

    def resume(self, host: str) -> None:
        self.deeds.append(f"resume {host}")


class AlwaysLow(Random):
    """A random source with which every possible event happens."""

    def random(self) -> float:
        return 0.0


@simulated()
async def test_claim_is_struck_while_armed_a_few_times_and_let_go(loop: SimLoop) -> None:
    """Goal: only claims under trouble are struck, no more often than allowed, and each host is
    resumed in time. How: claims of a host with dice that always hit, unarmed and then armed.
    """
    hosts, releases = Hosts(), list[tuple[float, Callable[[], None]]]()
    recorder = Recorder(loop, Timeline(loop.trace, None))
    targeted_pause = TargetedPause(
        hosts, recorder, AlwaysLow(0), lambda seconds, act: releases.append((seconds, act))
    )
    patch = targeted_pause.patches()[0]
    assert (patch.owner, patch.name) == (Leadership, "claimed")
    claim = patch.make(lambda leadership, epoch: epoch)
    token = current_incarnation.set(loop.boot("n1"))
    try:
        assert claim(None, 4) == 4
        assert hosts.deeds == []
        targeted_pause.armed = True
        for epoch in range(AMBUSHES_MAX + 2):
            assert claim(None, epoch) == epoch
    finally:
        current_incarnation.reset(token)
    assert hosts.deeds == ["pause n1"] * AMBUSHES_MAX
    assert all(FROZEN_SECONDS[0] <= seconds <= FROZEN_SECONDS[1] for seconds, _ in releases)
    for _, release in releases:
        release()
    assert hosts.deeds[AMBUSHES_MAX:] == ["resume n1"] * AMBUSHES_MAX


@simulated()
async def test_who_makes_a_snapshot_known_is_struck_too(loop: SimLoop) -> None:
    """Goal: publishers are frozen before their put arrives, regardless of earlier ambushes on
    claims. How: put several objects, with a random source that always triggers the ambush.
    """
    hosts = Hosts()
    recorder = Recorder(loop, Timeline(loop.trace, None))
    targeted_pause = TargetedPause(hosts, recorder, AlwaysLow(0), lambda seconds, act: None)
    patch = targeted_pause.patches()[2]
    assert (patch.owner, patch.name) == (SimObjectStore, "put")

    async def stored(objects: object, key: str, content: bytes, condition: object) -> str:
        return key

    put = patch.make(stored)
    targeted_pause.armed = True
    token = current_incarnation.set(loop.boot("n2"))
    try:
        assert await put(None, "backup/0/a/metadata.json", b"", None) != ""
        assert hosts.deeds == []
        for _ in range(AMBUSHES_MAX + 2):
            assert await put(None, "backup/0/latest.json", b"", None) == "backup/0/latest.json"
    finally:
        current_incarnation.reset(token)
    assert hosts.deeds == ["pause n2"] * AMBUSHES_MAX
