"""The members of a host share the bucket of a throttle."""

from __future__ import annotations

import asyncio
import fcntl
import os
import subprocess
import sys
from collections.abc import Iterator
from itertools import pairwise

import pytest

from restate_node.roles.worker.invoker.throttles import Throttle
from restate_node.runtime.real.http.request_count import unnamed_file
from restate_node.runtime.real.shared_numbers import RealSharedNumbers
from restate_node.runtime.shared_numbers import LocalNumbers
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.execution.rules import Rate
from tests.worlds import simulated

TRY_TO_ADD = """
import sys
from restate_node.runtime.real.shared_numbers import RealSharedNumbers
print([RealSharedNumbers(int(sys.argv[1])).change(index, lambda n: n + 1) for index in (0, 1)])
"""


class ContendedNumbers(LocalNumbers):
    """Another process holds the lock at every second try."""

    is_locked = False

    def change(self, index, changed):
        self.is_locked = not self.is_locked
        return None if self.is_locked else super().change(index, changed)


@pytest.fixture
def descriptor() -> Iterator[int]:
    yield (opened := unnamed_file())
    os.close(opened)


@simulated()
async def test_members_take_turns_at_one_rate(loop: SimLoop) -> None:
    """Goal: the sum keeps the rate, and one member alone gets all of it. How: one has 3 waiters,
    and the other 7.
    """
    served: list[tuple[str, float]] = []

    async def take(name: str, throttle: Throttle, waiter: int) -> None:
        await throttle.take(waiter, asyncio.Event())
        served.append((name, loop.time()))

    numbers, rate = ContendedNumbers(), Rate(1, "second")
    members = {name: Throttle(0, rate, numbers, SimClock(loop)) for name in "ab"}
    names = "a" * 3 + "b" * 7
    await asyncio.gather(*(take(name, members[name], at) for at, name in enumerate(names)))
    assert "a" in [name for name, _ in served[:3]] and served[-3][0] == "b"
    assert all(0.99 < later[1] - earlier[1] < 1.03 for earlier, later in pairwise(served))


@pytest.mark.parametrize("is_real", [False, True])
def test_numbers_begin_at_zero_and_are_independent(is_real: bool, descriptor: int) -> None:
    """Goal: both implementations agree. How: change two numbers, one to the largest value."""
    numbers = RealSharedNumbers(descriptor) if is_real else LocalNumbers()
    assert [numbers.change(1, lambda _: (1 << 64) - 1), numbers.change(0, lambda _: 7)] == [0, 0]
    assert [numbers.change(index, int) for index in (0, 1)] == [7, (1 << 64) - 1]


@pytest.mark.medium
def test_no_process_waits_for_the_lock_of_another(descriptor: int) -> None:
    """Goal: a stopped member blocks no loop. How: hold one lock while a child changes both."""
    fcntl.lockf(descriptor, fcntl.LOCK_EX, 8, 0)
    command = [sys.executable, "-c", TRY_TO_ADD, str(descriptor)]
    assert subprocess.check_output(command, pass_fds=[descriptor], text=True) == "[None, 0]\n"
    assert [RealSharedNumbers(descriptor).change(index, int) for index in (0, 1)] == [0, 1]
