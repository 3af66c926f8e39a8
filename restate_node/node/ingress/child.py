"""An ingress process, without sockets: it takes the view of its node from the main process, and
calls the leaders of partitions.

It is not a member of the cluster. It does not gossip or read the metadata store, and other nodes
see it as a client without an id. `node.ingress.program` adds the HTTP server, and the simulator
runs it without one.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from random import Random
from typing import Final

import msgspec

from restate_node.cluster.metadata_cache import MetadataCache
from restate_node.cluster.partition_calls import PartitionCalls
from restate_node.fabric.router import Reply
from restate_node.node.fabric_setup import open_fabric
from restate_node.node.ingress.measurements import ExportedMeters
from restate_node.node.ingress.parts import IngressParts
from restate_node.node.reloading.live_settings import LiveSettings, Settings
from restate_node.protocol.handshake import Identity
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.ports import Clock, Transport
from restate_node.runtime.steps import start_steps
from restate_node.runtime.tasks import TaskCenter
from restate_node.runtime.tracing import Tracer
from restate_node.runtime.watch import Watch
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.gossip import Leadership
from restate_node.types.messages.processes import (
    SettingsUpdated,
    UpdateSettings,
    UpdateView,
    ViewUpdated,
)
from restate_node.types.options.node import NodeOptions
from restate_node.types.steps import Steps

VIEW_AGE_S_MAX: Final = 10.0
"""With an older view, the process rejects new calls and fails health checks."""


class ChildPorts(msgspec.Struct, frozen=True):
    """The environment of an ingress process."""

    clock: Clock
    transport: Transport
    main_address: str
    rng: Random
    memory_bytes: int = 512 * 1024**2
    tracer: Tracer | None = None


class IngressProcess:
    """Answers the main process as soon as it is created."""

    def __init__(self, options: NodeOptions, ports: ChildPorts) -> None:
        self.tasks = TaskCenter()
        self._cache = _ClientCache(options.cluster_name, ports.main_address)
        self._view = _NodeView(ports.clock)
        self._meters = ExportedMeters()
        self.live = LiveSettings(options, ports.clock, self._meters)
        jitter = Random(ports.rng.getrandbits(64))
        self._fabric = open_fabric(options, ports.transport, self._cache, self.tasks, jitter)
        self._fabric.router.on(UpdateView, self._update)
        self._fabric.router.on(UpdateSettings, self._update_settings)
        calls = PartitionCalls(self._cache, self._view, self._fabric)
        calls.start(self.tasks)
        self.parts = IngressParts(
            live=self.live,
            cache=self._cache,
            calls=calls,
            clock=self._view,
            rng=ports.rng,
            memory=MemoryBudget(ports.memory_bytes // 2),
            no_room=self._view.no_room,
            cut_off=lambda: self._view.cut_off,
            meters=self._meters,
            tracer=ports.tracer,
        )

    async def ready(self) -> None:
        """Wait for the first view."""
        await self._cache.nodes.until(lambda nodes: nodes.version > 0)

    def _update(self, _: Peer, view: UpdateView, reply: Reply) -> None:
        start_steps(self.tasks, "install view", self._install(view, reply))

    def _install(self, view: UpdateView, reply: Reply) -> Steps[None]:
        self._cache.joined_as(view.me)
        for kind, blob in view.metadata.items():
            yield from self._cache.install_in_steps(kind, blob)
        for node in sorted(self._view.alive.value.difference(view.alive, [view.me])):
            self._fabric.hang_up(node.id, "the node counts as dead")
        self._fabric.reroute(view.detours)
        self._view.update(view)
        reply(ViewUpdated(self._cache.versions(), self._meters.export()))

    def _update_settings(self, _: Peer, update: UpdateSettings, reply: Reply) -> None:
        if update.settings:
            self.live.apply(msgspec.msgpack.decode(update.settings, type=Settings))
        lacks_key, self.live.lacks_key = self.live.lacks_key, False
        reply(SettingsUpdated(lacks_key))


class _ClientCache(MetadataCache):
    """Makes the fabric connect to the main process for calls to its own node."""

    def __init__(self, cluster_name: str, main_address: str) -> None:
        super().__init__(cluster_name)
        self._main_address = main_address
        self._anonymous = Identity(cluster_name, 0, None)

    def bind_fingerprint(self, fingerprint: int) -> None:
        super().bind_fingerprint(fingerprint)
        self._anonymous = Identity(self.cluster_name, fingerprint, None)

    def identity(self) -> Identity:
        return self._anonymous

    def address_of(self, node: PlainNodeId) -> str | None:
        is_own = self.me is not None and node == self.me.id
        return self._main_address if is_own else super().address_of(node)


class _NodeView:
    """The newest view, as a `LeaderView` and as the `Clock` of the cluster."""

    def __init__(self, machine: Clock) -> None:
        self.alive: Watch[frozenset[GenerationalNodeId]] = Watch(frozenset())
        self.leaders: Watch[Mapping[PartitionId, Leadership]] = Watch({})
        self.monotonic = machine.monotonic
        self.cut_off: str | None = None
        self._full_disks: Mapping[PlainNodeId, float] = {}
        self._no_room: str | None = None
        self._clock_origin_ms = 0.0
        self._expires_s = -math.inf

    def update(self, view: UpdateView) -> None:
        self.alive.set(frozenset(view.alive))
        self.leaders.set({leader.partition: leader for leader in view.leaders})
        self._full_disks = view.full_disks
        self._no_room = view.no_room
        self.cut_off = view.cut_off
        self._clock_origin_ms = view.clock_origin_ms
        self._expires_s = self.monotonic() + VIEW_AGE_S_MAX

    def full_disks(self) -> Mapping[PlainNodeId, float]:
        return self._full_disks

    def no_room(self) -> str | None:
        if self.monotonic() > self._expires_s:
            return "the main process of this node does not answer: ask another node"
        return self._no_room

    def unix_ms(self) -> int:
        return round(self._clock_origin_ms + self.monotonic() * 1000)
