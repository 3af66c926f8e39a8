"""Nodes as processes on this machine, with a registered service."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from time import monotonic, perf_counter
from typing import Any, Final

from benchmarks.append.cluster_files import Place, places, write_configuration
from benchmarks.append.world import WorldFailed
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.sleeping_service import SERVICE, sleeping_service
from benchmarks.common import processes

REPLICATION: Final = 2
PARTITIONS: Final = 24
READY_WITHIN_S: Final = 120.0
PAUSE_S: Final = 0.01
OUR_SERVER: Final = (sys.executable, "-m", "restate_node.node")
NAP: Final = f"/{SERVICE}/nap"


class LocalNodes:
    """The nodes of one cluster, which start and stop together."""

    def __init__(
        self,
        directory: Path,
        count: int,
        partitions: int,
        command: Sequence[str] = OUR_SERVER,
        tables: str = "",
        replication: int = REPLICATION,
    ) -> None:
        """`tables` are added to the configuration of each node."""
        directory.mkdir(parents=True, exist_ok=True)
        self._command = command
        self.places = places(processes.free_ports(3 * count))
        self._directory = directory
        self._files = [
            write_configuration(
                directory, place, self.places, min(replication, count), partitions, tables
            )
            for place in self.places
        ]
        self._children: list[subprocess.Popen[bytes]] = []

    @property
    def process_ids(self) -> list[int]:
        return [child.pid for child in self._children]

    def start(self) -> None:
        """Start all nodes, without waiting."""
        self._children = [self._start(place) for place in self.places]

    def _start(self, place: Place) -> subprocess.Popen[bytes]:
        file = self._files[place.number - 1]
        return processes.start_program(
            [*self._command, "--config-file", str(file)], self.log(place)
        )

    @asynccontextmanager
    async def stopped(
        self, place: Place, within_s: float = processes.STOP_WITHIN_S
    ) -> AsyncIterator[None]:
        """Stop one node, and start it again afterwards, without waiting for it."""
        await asyncio.to_thread(processes.stop, [self._children[place.number - 1]], within_s)
        yield
        self._children[place.number - 1] = self._start(place)

    async def stop(self) -> None:
        """SIGTERM, and wait; those that do not end are killed."""
        await asyncio.to_thread(processes.stop, self._children)

    async def register(self, uri: str, *, use_http_11: bool = True) -> None:
        """As soon as the first node can; raises WorldFailed."""
        body = json.dumps({"uri": uri, "use_http_11": use_http_11}).encode()
        await self._until(self.places[0].admin_port, "/deployments", body, 201)

    async def first_calls(self) -> list[float]:
        """Seconds from now until a call through each node was answered; raises WorldFailed."""
        began = perf_counter()

        async def first(place: Place) -> float:
            await self._until(place.ingress_port, NAP, b"", 200)
            return perf_counter() - began

        return await asyncio.gather(*(first(place) for place in self.places))

    async def first_query(self) -> None:
        """Wait until each partition answers a query, also on hold; raises WorldFailed."""
        body = json.dumps({"query": "SELECT count(*) FROM state"}).encode()
        await self._until(self.places[0].admin_port, "/query", body, 200)

    async def _until(self, port: int, path: str, body: bytes, wanted: int) -> None:
        caller, said, give_up_at = Caller(port), "no answer", monotonic() + READY_WITHIN_S
        while monotonic() < give_up_at:
            self.check_lives()
            try:
                async with asyncio.timeout(READY_WITHIN_S / 4):
                    status, answer = await caller.post(path, body)
            except (OSError, EOFError, TimeoutError) as error:
                said = str(error)
                caller.close()
            else:
                said = f"{status} {answer[:200].decode(errors='replace')}"
                if status == wanted:
                    caller.close()
                    return
            await asyncio.sleep(PAUSE_S)
        raise WorldFailed(f"{path} is not answered as it should be: {said}")

    async def logged(self, event: bytes) -> None:
        """Wait until any node has logged this. Raises WorldFailed, TimeoutError."""
        async with asyncio.timeout(READY_WITHIN_S):
            while not any(event in self.log(place).read_bytes() for place in self.places):
                self.check_lives()
                await asyncio.sleep(PAUSE_S)

    async def ctl(self, *arguments: str) -> dict[str, Any]:
        """What `restatectl` prints; nothing if it fails."""
        program = Path(sys.executable).with_name("restatectl")
        command = ["--yes", "--address", self.places[0].address, *arguments, "--json"]
        child = await asyncio.create_subprocess_exec(
            program, *command, stdout=asyncio.subprocess.PIPE
        )
        printed, _ = await child.communicate()
        return json.loads(printed) if child.returncode == 0 else {}

    def check_lives(self) -> None:
        """Raises WorldFailed if a node has ended."""
        for child, place in zip(self._children, self.places, strict=True):
            if child.poll() is not None:
                raise WorldFailed(f"{place.name} ended: see {self.log(place)} (with --keep)")

    def log(self, place: Place) -> Path:
        """The file with the output of a node."""
        return self._directory / f"{place.name}.log"


@asynccontextmanager
async def local_nodes(
    directory: Path,
    count: int = 3,
    partitions: int = PARTITIONS,
    command: Sequence[str] = OUR_SERVER,
    tables: str = "",
) -> AsyncIterator[LocalNodes]:
    """A cluster that has answered its first call, for as long as the context lasts."""
    (port,) = processes.free_ports(1)
    nodes = LocalNodes(directory, count, partitions, command, tables)
    async with sleeping_service(port) as uri:
        nodes.start()
        try:
            await nodes.register(uri)
            await nodes.first_calls()
            yield nodes
        finally:
            await nodes.stop()


async def send_all(port: int, path: str, keys: Iterable[str], in_flight: int) -> int:
    """Send one message per key, so many at a time; the number of those that were taken."""
    waiting, taken = iter(keys), 0

    async def work() -> None:
        nonlocal taken
        caller = Caller(port)
        for key in waiting:
            status, _ = await caller.post(path.format(key=key))
            taken += status == 202
        caller.close()

    await asyncio.gather(*(work() for _ in range(in_flight)))
    return taken
