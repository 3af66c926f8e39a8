"""The watchdog of the event loop, and the runner."""

from __future__ import annotations

import asyncio
import gc
import threading
import time
import weakref
from collections.abc import Callable
from itertools import count
from types import SimpleNamespace

import pytest
import uvloop

from restate_node.runtime.real import loop as loop_module
from restate_node.runtime.real.loop import (
    LoopStall,
    LoopWatchdog,
    LoopWatchdogOptions,
    StallCause,
    run,
)
from tests.waiting import WAIT_S_MAX

QUICK = LoopWatchdogOptions(tick_ms=5, late_ms_max=20, hang_ms=20)


def hold_by_work(seconds: float) -> None:
    """Simulate a computation that should not run on the loop."""
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


def hold_by_waiting(seconds: float) -> None:
    """Simulate a machine that is busy with other programs."""
    threading.Event().wait(seconds)


@pytest.mark.parametrize(
    ("hold", "cause"), [(hold_by_work, StallCause.WORK), (hold_by_waiting, StallCause.WAITING)]
)
async def test_a_stall_is_reported_with_its_culprit(
    hold: Callable[[float], None], cause: StallCause
) -> None:
    """Goal: the report names the code, and whether it computed. How: hold the loop, wait for the
    report, read it.
    """
    reported: asyncio.Future[LoopStall] = asyncio.get_running_loop().create_future()
    watchdog = LoopWatchdog(lambda stall: reported.done() or reported.set_result(stall), QUICK)
    watchdog.start()
    await asyncio.sleep(0)
    hold(0.6)
    async with asyncio.timeout(WAIT_S_MAX):
        stall = await reported
    watchdog.stop()
    watchdog.stop()
    assert stall.late_ms > 100
    assert hold.__name__ in stall.stack
    assert stall.cause is cause
    assert watchdog.stalls[cause] >= 1


@pytest.mark.parametrize("after_reading", range(2, 10))
async def test_a_stall_inside_a_tick_is_reported(
    after_reading: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: no time is lost between two intervals. How: the clocks stand still, and both jump
    after one of the watchdog's readings, as if a signal handler or the garbage collector had run.
    """
    readings, loop_thread = count(), threading.get_ident()

    def read() -> float:
        return float(threading.get_ident() == loop_thread and next(readings) >= after_reading)

    monkeypatch.setattr(loop_module, "time", SimpleNamespace(monotonic=read, thread_time=read))
    reported: asyncio.Future[LoopStall] = asyncio.get_running_loop().create_future()
    watchdog = LoopWatchdog(lambda stall: reported.done() or reported.set_result(stall), QUICK)
    watchdog.start()
    try:
        async with asyncio.timeout(WAIT_S_MAX):
            assert (await reported).cause is StallCause.WORK
    finally:
        watchdog.stop()


async def test_a_stall_keeps_no_values() -> None:
    """Goal: a large value that holds the loop is not kept until the next stall. How: hold the
    loop in a function that has one, and look for it after the report.
    """

    class Value:
        pass

    def hold() -> weakref.ref[Value]:
        value = Value()
        hold_by_waiting(0.6)
        return weakref.ref(value)

    reported: asyncio.Future[LoopStall] = asyncio.get_running_loop().create_future()
    watchdog = LoopWatchdog(lambda stall: reported.done() or reported.set_result(stall), QUICK)
    watchdog.start()
    await asyncio.sleep(0)
    found = hold()
    async with asyncio.timeout(WAIT_S_MAX):
        assert hold.__name__ in (await reported).stack
    watchdog.stop()
    assert found() is None


def test_run_uses_uvloop_without_debug() -> None:
    """Goal: production runs on the fast loop. How: ask the running loop."""

    async def main() -> tuple[bool, bool]:
        loop = asyncio.get_running_loop()
        return isinstance(loop, uvloop.Loop), loop.get_debug()

    assert run(main()) == (True, False)


@pytest.mark.parametrize(
    ("pauses", "ago_s", "expected"),
    [([0.8] * 20, 0, 0.8), ([0.8] * 20, 9, 0.8), ([0.8] * 20, 11, 0), ([0.2] * 20, 0, 0.2)],
)
def test_repeated_pauses_add_up(
    pauses: list[float], ago_s: float, expected: float, monkeypatch
) -> None:
    """Goal: the share is that of the recent past. How: one pause in each second of a clock."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(loop_module, "time", SimpleNamespace(monotonic=lambda: clock.now))
    watchdog = LoopWatchdog(lambda _: None)
    for count_before, length_s in enumerate(pauses):
        assert (watchdog.paused_share() > 0) == (count_before >= loop_module.PAUSES_MIN)
        clock.now += 1
        watchdog._note_pause(length_s)
    clock.now += ago_s
    assert watchdog.paused_share() == pytest.approx(expected)


def test_no_garbage_is_collected_while_a_stack_is_read(monkeypatch) -> None:
    """Goal: no finalizer lets a thread leave the frame that is read: that crashes Python 3.11."""
    enabled = []
    monkeypatch.setattr(loop_module, "_format_stack", lambda _: enabled.append(gc.isenabled()))
    loop_module._stack_of(threading.get_ident())
    assert enabled == [False] and gc.isenabled()
