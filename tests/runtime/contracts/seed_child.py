"""The program of the children in `test_processes_contract`: it answers any frame with its seed."""

from __future__ import annotations

import asyncio

from restate_node.runtime.real.processes import Inheritance
from restate_node.runtime.real.sockets.data_plane import DataPlane


class SeedTeller:
    def __init__(self, connection, seed) -> None:
        self.connection, self.seed = connection, seed

    def frames_received(self, frames) -> None:
        self.connection.send(b"%d" % self.seed)

    def connection_lost(self, reason) -> None:
        pass


async def simulated(incarnation, transport, seed) -> None:
    transport.accept(lambda connection: SeedTeller(connection, seed))
    await asyncio.Event().wait()


if __name__ == "__main__":
    inherited, plane = Inheritance.receive(), DataPlane()
    plane.accept(lambda connection: SeedTeller(connection, inherited.seed))
    asyncio.run(inherited.serve(plane))
