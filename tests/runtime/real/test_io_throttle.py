"""Transfers make room for a node that has work, and only for that."""

from __future__ import annotations

import asyncio
import threading
import time

import pytest

from restate_node.runtime.real.io_throttle import BUSY_BYTES_PER_S_MAX, POLL_SECONDS_MIN, IoThrottle

PIECE_BYTES = BUSY_BYTES_PER_S_MAX // 64


class Machine:
    """Time goes on while a piece is moved and while a thread rests; the loop computes meanwhile."""

    def __init__(self, computing: float = 0.0, syncs_per_s: int = 0) -> None:
        self.now = 1000.0
        self.rested_s = 0.0
        self.computing = computing
        self.syncs_per_s = syncs_per_s
        self.computed_s = 0.0
        self.syncs = 0.0
        self.throttle = IoThrottle(lambda: self.now, self.rest)
        self.throttle.observe(lambda: self.computed_s)

    def pass_by(self, seconds: float) -> None:
        self.now += seconds
        self.computed_s += seconds * self.computing
        before, self.syncs = self.syncs, self.syncs + seconds * self.syncs_per_s
        for _ in range(int(self.syncs) - int(before)):
            self.throttle.synced()

    def rest(self, seconds: float) -> None:
        self.rested_s += seconds
        self.pass_by(seconds)

    def move(self, pieces: int, on_the_loop_s: float = 0.0) -> None:
        for _ in range(pieces):
            self.computed_s += on_the_loop_s
            self.pass_by(0.005)
            self.throttle.wait(PIECE_BYTES)


@pytest.mark.parametrize(
    ("computing", "syncs_per_s", "rests"),
    [(0.0, 0, 0), (0.02, 10, 0), (0.2, 0, 0), (0.4, 0, 80), (0.95, 900, 80), (0.0, 50, 80)],
)
def test_only_a_busy_node_slows_transfers(computing: float, syncs_per_s: int, rests: int) -> None:
    """Goal: full speed on an idle node, the rate on a busy one. How: a hundred pieces each."""
    machine = Machine(computing, syncs_per_s)
    machine.move(100)
    assert rests / 64 <= machine.rested_s <= (rests and 100) / 64


def test_a_loop_that_changes() -> None:
    """Goal: only the current load counts. How: a loop that was idle for long, then busy, then idle
    again.
    """
    machine = Machine()
    machine.pass_by(3600.0)
    machine.computing = 0.9
    machine.move(30)
    assert machine.rested_s >= 10 / 64
    machine.computing = 0.0
    machine.move(30)
    before = machine.rested_s
    machine.move(100)
    assert machine.rested_s == before


@pytest.mark.parametrize(("computing", "syncs_per_s"), [(0.4, 0), (0.0, 50)])
def test_a_transfer_does_not_yield_to_itself(computing: float, syncs_per_s: int) -> None:
    """Goal: a transfer between nodes, which uses the loop, is slow only beside other work. How: its
    pieces take half of the loop's time; then other work begins.
    """
    machine = Machine()
    machine.move(1000, on_the_loop_s=0.0025)
    assert machine.rested_s < 0.1 * 1000 * 0.005
    machine.computing, machine.syncs_per_s, machine.rested_s = computing, syncs_per_s, 0.0
    machine.move(1000, on_the_loop_s=0.0025)
    assert machine.rested_s >= (950 if syncs_per_s else 550) / 64


def test_threads_rest_by_turns() -> None:
    """Goal: the rate is that of all together. How: three threads; count who rests at a time."""
    resting, most = 0, 0

    def rest(seconds: float) -> None:
        nonlocal resting, most
        resting += 1
        most = max(most, resting)
        together.wait(0.01)  # no other thread comes
        resting -= 1

    now, together = [1000.0], threading.Event()
    throttle = IoThrottle(lambda: now[0], rest)
    throttle.observe(lambda: now[0])
    now[0] += POLL_SECONDS_MIN
    threads = [threading.Thread(target=throttle.wait, args=(1,)) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert most == 1


async def test_the_loop_is_known_by_its_thread() -> None:
    """Goal: another thread sees what this one computes. How: compute for a span, and then idle.
    Only the thread's clock is real, since a busy machine stretches the span.
    """
    rests: list[float] = []
    now_s, span_s = 1e6, 2 * POLL_SECONDS_MIN
    throttle = IoThrottle(monotonic=lambda: now_s, rest=rests.append)
    throttle.observe()
    end = time.thread_time() + span_s
    while time.thread_time() < end:
        pass
    for passed_s in (span_s, 1000):
        now_s += passed_s
        await asyncio.to_thread(throttle.wait, PIECE_BYTES)
    assert rests == [PIECE_BYTES / BUSY_BYTES_PER_S_MAX]
