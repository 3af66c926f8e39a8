"""A cancelled caller waits for its work, and the error of that work goes to nobody."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.runtime.real.threads import finish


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
