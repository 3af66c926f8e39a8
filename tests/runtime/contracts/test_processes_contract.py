"""What real and simulated `Processes` and `Coprocess` have in common."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from restate_node.runtime.ports import Swimlane, Unreachable
from restate_node.runtime.processes import ProcessEnded
from restate_node.runtime.real.processes import RealCoprocess, RealProcesses
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.simulated.loop import simulate
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.processes import SimCoprocess, SimProcesses
from tests.runtime.contracts import echo_child, seed_child


def real(contract) -> None:
    plane = DataPlane()
    processes = RealProcesses(seed_child.__name__, None, 2, plane)
    asyncio.run(asyncio.wait_for(contract(processes, plane), 60))


def simulated(contract) -> None:
    async def main(loop) -> None:
        network, parent = SimNetwork(loop, Random(1)), loop.boot("n1")
        processes = SimProcesses(loop, network, parent, seed_child.simulated, 2)
        await loop.spawn(parent, contract(processes, network.transport(parent, "n1")))

    simulate(1, main)


class Inbox(asyncio.Queue):
    """The frames of a connection, then None."""

    def frames_received(self, frames) -> None:
        self.put_nowait(*frames)

    def connection_lost(self, reason) -> None:
        self.put_nowait(None)


async def start(processes, transport, number, seed):
    """Start a child, and check its seed over a connection that stays open."""
    child, inbox = processes.start(number, seed), Inbox()
    running = asyncio.ensure_future(child.run())
    (await transport.connect(child.address, Swimlane.GENERAL, inbox)).send(b"?")
    assert await inbox.get() == b"%d" % seed
    return child, running, inbox


async def stop(running, inbox) -> None:
    running.cancel()
    await asyncio.wait([running])
    assert await inbox.get() is None


@pytest.mark.parametrize("run", [real, simulated])
def test_children_end_alone_and_have_successors(run) -> None:
    """Goal: the whole life of a child. Method: kill one of two, replace it, and stop both."""

    async def contract(processes, transport) -> None:
        child, running, inbox = await start(processes, transport, 1, seed=7)
        _, sibling, siblings_inbox = await start(processes, transport, 2, seed=8)
        child.kill()
        assert await running == "signal 9"
        assert await inbox.get() is None
        child.kill()
        with pytest.raises(Unreachable):
            await transport.connect(child.address, Swimlane.GENERAL, Inbox())
        _, running, inbox = await start(processes, transport, 1, seed=9)
        assert not sibling.done() and siblings_inbox.empty()
        await stop(running, inbox)
        await stop(sibling, siblings_inbox)

    run(contract)


@pytest.mark.parametrize(
    "start",
    [lambda: RealCoprocess(echo_child.__name__, {}), lambda: SimCoprocess(echo_child.simulated)],
    ids=["real", "simulated"],
)
async def test_a_coprocess_is_a_stream_until_it_ends(start) -> None:
    """Goal: the whole life of a coprocess. Method: send more than a socket holds while the echo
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
