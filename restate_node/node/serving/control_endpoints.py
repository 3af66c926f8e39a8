"""The HTTP pages and gRPC methods on the fabric port of a node.

Only `/health` and `/ready` are there from the start. The metrics and the methods are `Lazy`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from restate_node.node.health.compaction import Compactor
from restate_node.node.health.statuses import statuses_of
from restate_node.node.node import Node
from restate_node.node.serving.control_audit import ControlAudit
from restate_node.node.serving.ingress_api import cut_off
from restate_node.node.serving.node_ctl import Addresses, AddressKind, NamedAddress, NodeCtl
from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.runtime.ports import Disk, StoreError
from restate_node.runtime.real.control_plane.application import TEXT
from restate_node.runtime.real.control_plane.handlers import AnyHandler, HttpReply, PageHandler
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.lazy import Lazy
from restate_node.runtime.real.loop import LoopWatchdog
from restate_node.runtime.real.rocksdb.store import RocksStore
from restate_node.types.nodes import Role

METRICS_MODULE: Final = "restate_node.node.serving.metrics"
METHODS_MODULE: Final = "restate_node.node.serving.grpc_table"


def node_ctl(node: Node, bound: Sequence[NamedAddress]) -> NodeCtl:
    """Build the `NodeCtlSvc` handlers, which every node has. `bound` are its listen addresses."""
    return NodeCtl(
        node.options,
        node.cache,
        node.ports.clock,
        node.started_at,
        lambda: statuses_of(node),
        Addresses(bound, lambda: _advertised(node)),
        node.provision,
        Compactor(lambda: _open_stores(node.ports.disk), partial(_flush_partitions, node)),
    )


def _open_stores(disk: Disk) -> Mapping[str, RocksStore]:
    """The open databases. Simulated disks have none to compact."""
    return disk.open_stores() if isinstance(disk, RealDisk) else {}


async def _flush_partitions(node: Node) -> None:
    if (partitions := node.partitions) is None:
        return
    for number in partitions.stores():
        # It may have been closed during the former flush. Its processor reports a failure.
        if (store := partitions.stores().get(number)) is not None:
            with suppress(StoreError, CorruptTable):
                await store.flush()


def _advertised(node: Node) -> list[NamedAddress]:
    address = node.address.fabric()
    addresses = [NamedAddress("message-fabric-server", address, AddressKind.HTTP)]
    if node.has_role(Role.ADMIN):
        admin = node.address.admin()
        addresses.insert(0, NamedAddress("admin-api-server", admin, AddressKind.HTTP))
    if node.has_role(Role.HTTP_INGRESS):
        ingress = node.address.ingress()
        addresses.insert(0, NamedAddress("http-ingress-server", ingress, AddressKind.HTTP))
    return addresses


def pages(node: Node, handlers: NodeCtl, watchdog: LoopWatchdog) -> dict[str, PageHandler]:
    """The plain HTTP pages of the fabric port, by path."""

    def build_metrics() -> PageHandler:
        from restate_node.node.serving.metrics import page_of

        return page_of(node, watchdog)

    late_metrics = Lazy(METRICS_MODULE, build_metrics)

    async def health() -> HttpReply:
        status = 503 if node.cannot_write() else 200
        return HttpReply(status, "application/json", handlers.health_json())

    async def live() -> HttpReply:
        return HttpReply(200, TEXT, b"live\n")

    async def ready() -> HttpReply:
        reason = _why_not_ready(node)
        return HttpReply(503 if reason else 200, TEXT, f"{reason or 'ready'}\n".encode())

    async def metrics() -> HttpReply:
        render = await late_metrics.get()
        return await render()

    return {
        "/health": health,
        "/health/live": live,
        "/health/ready": ready,
        "/ready": ready,
        "/metrics": metrics,
    }


def _why_not_ready(node: Node) -> str | None:
    if node.tasks.is_stopping or (node.running is not None and not node.ready.value):
        return "this node is stopping"
    if node.belongs_to_cluster() is False and not node.options.auto_provision:
        return "awaiting provisioning"  # The health check of the image looks for this text.
    return node.host_not_ready.value or cut_off(node)


def methods(node: Node, handlers: NodeCtl, audit: ControlAudit) -> Lazy[Sequence[AnyHandler]]:
    """The gRPC methods of the fabric port, built at first use."""

    def build() -> Sequence[AnyHandler]:
        from restate_node.node.serving.grpc_table import grpc_handlers

        return [audit.around(handler) for handler in grpc_handlers(node, handlers)]

    return Lazy(METHODS_MODULE, build)
