"""The life of a child process, and what a real and a simulated `Coprocess` have in common."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from restate_node.runtime.ports import Swimlane, Unreachable
from restate_node.runtime.processes import ProcessEnded
from restate_node.runtime.real.processes import RealCoprocess, RealProcesses
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.simulated.processes import SimCoprocess
from tests.runtime.contracts import echo_child, number_child


class Inbox(asyncio.Queue):
    """The frames of a connection, then None."""

    def frames_received(self, frames) -> None:
        self.put_nowait(*frames)

    def connection_lost(self, reason) -> None:
        self.put_nowait(None)


async def start(processes, transport, number):
    """Start a child, and check its number over a connection that stays open."""
    child, inbox = processes.start(number), Inbox()
    running = asyncio.ensure_future(child.run())
    (await transport.connect(child.address, Swimlane.GENERAL, inbox)).send(b"?")
    assert await inbox.get() == b"%d" % number
    return child, running, inbox


async def stop(running, inbox) -> None:
    running.cancel()
    await asyncio.wait([running])
    assert await inbox.get() is None


@pytest.mark.medium
async def test_children_end_alone_and_have_successors() -> None:
    """Goal: the whole life of a child. How: kill one of two, replace it, and stop both."""
    transport = DataPlane()
    processes = RealProcesses(number_child.__name__, None, 2, transport)
    async with asyncio.timeout(120):
        child, running, inbox = await start(processes, transport, 1)
        _, sibling, siblings_inbox = await start(processes, transport, 2)
        child.kill()
        assert await running == "signal 9"
        assert await inbox.get() is None
        child.kill()
        with pytest.raises(Unreachable):
            await transport.connect(child.address, Swimlane.GENERAL, Inbox())
        _, running, inbox = await start(processes, transport, 1)
        assert not sibling.done() and siblings_inbox.empty()
        await stop(running, inbox)
        await stop(sibling, siblings_inbox)


@pytest.mark.parametrize(
    "start",
    [lambda: RealCoprocess(echo_child.__name__, {}), lambda: SimCoprocess(echo_child.simulated)],
    ids=["real", "simulated"],
)
async def test_a_coprocess_is_a_stream_until_it_ends(start) -> None:
    """Goal: the whole life of a coprocess. How: send more than a socket holds while the echo
    comes back; then one process ends itself, and the other is closed.
    """
    ending, closed, data = start(), start(), Random(1).randbytes(2_000_000)
    assert await asyncio.gather(ending.send(data), ending.receive(len(data))) == [None, data]
    await ending.send(b".")
    with pytest.raises(ProcessEnded):
        await ending.receive(1)
    assert closed.is_alive
    for process in (ending, closed, closed):
        await process.close()
        assert not process.is_alive
        with pytest.raises(ProcessEnded):
            await process.send(b"?")
