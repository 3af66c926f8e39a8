"""Whole nodes on simulated hosts, without faults unless a test makes them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from restate_node.node.config.resolution import NOTHING_INFERRED, InferredOptions, resolve
from restate_node.node.node import Node
from restate_node.node.ports import Ports
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation, SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.services import SimServices
from restate_node.runtime.task_center import ShutdownCause
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.processors import DetailedRunMode
from restate_node.types.options.metadata_client import MetadataClientOptions
from restate_node.types.options.node import NodeOptions
from tests.waiting import until
from tests.worlds import SimWorld


class NodeWorld(SimWorld):
    """Hosts `node-1`, `node-2`, …, each with a disk that outlives its processes."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__(loop)
        self.services = SimServices(loop, loop.streams.stream("services"))
        self.nodes: dict[str, Node] = {}
        self.causes: dict[str, ShutdownCause] = {}
        self.errors: dict[str, Exception] = {}
        self.published: dict[str, str] = {}
        """The address that leads to a host behind NAT."""
        self._lives: dict[str, Incarnation] = {}

    def start(
        self, name: str, inferred: InferredOptions = NOTHING_INFERRED, **changes: Any
    ) -> None:
        """Start a process of that node. Its outcome is recorded in `causes` or `errors`."""
        life = self._lives[name] = self.loop.boot(name)
        self.causes.pop(name, None)
        self.errors.pop(name, None)
        self.loop.spawn(life, self._live(name, life, _options(name, changes), inferred), name)

    def kill(self, name: str, kind: CrashKind = CrashKind.KILLED) -> None:
        self.nodes.pop(name)
        self.loop.kill(self._lives[name], kind)

    async def run(self, name: str, work: Coroutine[Any, Any, Any]) -> Any:
        """Run it as that node's process."""
        return await self.loop.spawn(self._lives[name], work)

    async def ready(self, *names: str) -> None:
        await until(
            lambda: all(name in self.nodes and self.nodes[name].ready.value for name in names)
        )

    def leads(self, name: str) -> int:
        """How many partitions the node leads."""
        worker = self.nodes[name].partitions
        assert worker is not None
        modes = [status.detailed_mode for status in worker.statuses()]
        return modes.count(DetailedRunMode.LEADER)

    async def _live(
        self, name: str, life: Incarnation, options: NodeOptions, inferred: InferredOptions
    ) -> None:
        address = self.published.get(name, f"http://{name}:5122/")
        ports = Ports(
            SimClock(self.loop),
            self.network.transport(life, address),
            SimDisk(self.volume(name), life),
            self.loop.streams.stream(f"{name} {life.number}"),
            services=self.services.mount(life),
        )
        try:
            node = self.nodes[name] = Node(options, ports, name, inferred)
            self.causes[name] = await node.run()
        except Exception as error:
            self.errors[name] = error


def run(scenario: Callable[[NodeWorld], Awaitable[None]], seed: int = 1) -> None:
    """Run a scenario; an error of any task fails it."""

    NodeWorld.tell(scenario, [seed])


def _options(name: str, changes: dict[str, Any]) -> NodeOptions:
    values: dict[str, Any] = {
        "cluster_name": "test",
        "node_name": name,
        "advertised_address": f"http://{name}:5122/",
        "auto_provision": name == "node-1",
        "default_num_partitions": 2,
        "default_replication": ReplicationProperty.of_nodes(1),
        "metadata_client": MetadataClientOptions(addresses=("http://node-1:5122/",)),
    }
    return resolve(NodeOptions(**{**values, **changes}), name)
