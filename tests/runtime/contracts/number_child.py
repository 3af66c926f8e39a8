"""The program of the children in `test_processes_contract`: it answers with its number."""

from __future__ import annotations

import asyncio

from restate_node.runtime.real.processes import InheritedState
from restate_node.runtime.real.sockets.data_plane import DataPlane


class NumberTeller:
    def __init__(self, connection, number) -> None:
        self.connection, self.number = connection, number

    def frames_received(self, frames) -> None:
        self.connection.send(b"%d" % self.number)

    def connection_lost(self, reason) -> None:
        pass


if __name__ == "__main__":
    inherited, plane = InheritedState.receive(), DataPlane()
    plane.accept(lambda connection: NumberTeller(connection, inherited.number))
    asyncio.run(inherited.serve(plane))
