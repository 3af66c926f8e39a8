"""The supervisor of child processes, with scripted children in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest

from restate_node.runtime.simulated.loop import simulate
from restate_node.runtime.supervisor import SILENT_S_MAX, ChildState, Supervisor

SILENT, STARTING, SERVING = ChildState


class Child:
    """Ends by itself after `life_s`. Each check takes the next time and state; the last repeats."""

    def __init__(self, life_s: float, *checks: tuple[float, ChildState], end="exit code 1") -> None:
        self.life_s, self.checks, self.end = life_s, list(checks), end
        self.killed, self.has_ended = asyncio.Event(), False

    async def run(self) -> str | None:
        try:
            await asyncio.wait_for(self.killed.wait(), self.life_s)
            return "signal 9"
        except TimeoutError:
            return self.end
        finally:
            self.has_ended = True

    async def check(self) -> ChildState:
        seconds, state = self.checks.pop(0) if self.checks[1:] else self.checks[0]
        await asyncio.sleep(seconds)
        return state

    def kill(self) -> None:
        self.killed.set()


class Log(list):
    def warning(self, event: str, reason: str = "") -> None:
        self.append(f"{event} {reason}".strip())


def supervise(*starts: Callable[[], Child], seconds: float = 3600) -> tuple[list[float], Log]:
    """The times between two starts, and the log."""
    times, log, left = [], Log(), [*starts, lambda: None]

    async def main(loop) -> None:
        async def start() -> Child | None:
            times.append(loop.time())
            return left.pop(0)()

        keeping = asyncio.create_task(Supervisor("child", log, Random(1)).keep(start))
        loop.call_later(seconds, keeping.cancel)
        await asyncio.wait([keeping])
        assert keeping.cancelled() or keeping.result() is None

    simulate(1, main)
    return [later - earlier for earlier, later in pairwise(times)], log


def no_memory() -> Child:
    raise OSError("no memory")


def test_pauses_grow_until_a_child_serves() -> None:
    """Goal: the parent neither stops nor spins, and replaces a good child at once. How: starts
    that fail, a child that ends while it starts, and one that serves first.
    """
    ending = lambda: Child(1, (0.3, STARTING)), lambda: Child(1, (0.3, SERVING))
    gaps, log = supervise(*[no_memory] * 5, *ending)
    assert gaps == pytest.approx([0.2, 0.4, 0.8, 1.6, 3.2, 1 + 6.4, 1 + 0.1], rel=0.31)
    assert log == ["child not started no memory"] * 5 + ["child ended exit code 1"] * 2


def test_a_silent_child_is_killed() -> None:
    """Goal: only lasting silence counts. How: it answers once after 50 s, and never again."""
    gaps, log = supervise(lambda: Child(999, *[(2, SILENT)] * 25, (2, SERVING), (2, SILENT)))
    assert gaps == pytest.approx([52 + SILENT_S_MAX], abs=2.5)
    assert log == ["child does not answer: killing it", "child ended signal 9"]


def test_a_frozen_parent_does_not_accuse_its_child() -> None:
    """Goal: no kill, and no warning for an expected end. How: one check takes ten minutes."""
    gaps, log = supervise(lambda: Child(999, (600, SILENT), (2, SERVING), end=None))
    assert gaps[0] > 999 and log == []


def test_no_child_outlives_its_supervisor() -> None:
    """Goal: cancellation stops the child, and starts no other. How: cancel while one serves."""
    child = Child(999, (2, SERVING))
    assert supervise(lambda: child, no_memory, seconds=5) == ([], [])
    assert child.has_ended
