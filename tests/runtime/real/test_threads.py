"""What a cancellation means for a caller whose work runs on a thread."""

from __future__ import annotations

import asyncio
import threading

import pytest

from restate_node.runtime.real.threads import finish, in_own_thread


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_an_error_reaches_only_a_caller_that_still_waits(
    is_cancelled: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: a stop during a failing write logs no traceback. How: fail after the cancellation."""
    work = asyncio.get_running_loop().create_future()
    caller = asyncio.create_task(finish(work))
    await asyncio.sleep(0)
    if is_cancelled:
        caller.cancel()
    await asyncio.sleep(0)
    assert not caller.done()
    assert not work.done()

    work.set_exception(OSError("the disk is full"))
    with pytest.raises(asyncio.CancelledError if is_cancelled else OSError):
        await caller
    assert caplog.messages == []


async def test_a_caller_of_quick_work_can_be_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the loop gets a turn on each version of Python. How: the work ends within `start`."""

    class JoinedThread(threading.Thread):
        def start(self) -> None:
            super().start()
            self.join()

    monkeypatch.setattr(threading, "Thread", JoinedThread)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await in_own_thread(lambda: None, "quick work")
