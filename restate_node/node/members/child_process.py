"""Runs a further member: a node whose clients and settings come from the first member of its host.

It reads no configuration file, does not talk to the service manager, and ends with the first.
"""

from __future__ import annotations

import asyncio
import dataclasses
import os
import signal
from contextlib import ExitStack

import msgspec
import structlog
from msgspec.structs import replace

from restate_node.node.config.resolution import InferredOptions
from restate_node.node.health.readiness_monitor import ReadinessMonitor
from restate_node.node.hosted_roles.http_ingress import HttpIngressRole
from restate_node.node.members.setup import MemberSettings
from restate_node.node.node import Node
from restate_node.node.process.addresses import unix_sockets
from restate_node.node.process.build import build_node
from restate_node.node.process.diagnosis import keep_diagnosing
from restate_node.node.process.errors import CANNOT_BUILD, EXIT_FAILED, StartError, exit_code
from restate_node.node.process.fabric_port import serve_fabric_port
from restate_node.node.process.late_imports import import_late_parts
from restate_node.node.process.log_setup import configure_log
from restate_node.node.process.setup import open_data_plane, prepare_process, watch_process
from restate_node.node.reloading.config_diff import with_reloaded
from restate_node.node.reloading.live_settings import Settings
from restate_node.node.serving.listeners import Listener, tcp_addresses
from restate_node.node.serving.port_security import PortSecurity
from restate_node.protocol.readiness import NOT_STARTED
from restate_node.runtime.cooperative import run_steps
from restate_node.runtime.real.control_plane.handlers import PageHandler
from restate_node.runtime.real.http.server import HttpServer, PortSharing
from restate_node.runtime.real.loop import run
from restate_node.runtime.real.processes import InheritedState
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.terminal import print_any_text
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.processes import (
    CheckMember,
    DrainRequests,
    DrainStage,
    MemberChecked,
    MemberMetrics,
    ReadMemberMetrics,
    RequestsDrained,
)
from restate_node.types.nodes import Role
from restate_node.version import __version__

logger = structlog.get_logger(__name__)


def main() -> int:
    """Serve until the first member says to stop. Returns the exit code."""
    inherited = InheritedState.receive()
    settings: MemberSettings = inherited.settings
    structlog.contextvars.clear_contextvars()
    print_any_text()
    configure_log(settings.options, member=inherited.number + 1)
    if settings.release != __version__:
        logger.error("another release was installed: restart the node", installed=__version__)
        return EXIT_FAILED
    try:
        return run(_serve(inherited, settings))
    except (StartError, *CANNOT_BUILD) as error:
        logger.error("member cannot start", reason=str(error))
        return EXIT_FAILED


async def _serve(inherited: InheritedState, settings: MemberSettings) -> int:
    options, memory_bytes = settings.options, settings.memory_bytes
    prepare_process(memory_bytes)
    security = PortSecurity(options)
    data_plane = open_data_plane(options, security)
    inferred = InferredOptions(settings.automatic_addresses)
    node = build_node(options, data_plane, memory_bytes, inferred, settings.numbers_file)
    member, tasks, meters = _ChildMember(node), node.tasks, node.ports.meters
    watchdog = watch_process(tasks, meters, node.live, security, memory_bytes, member.serving)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, tasks.request_shutdown, "SIGTERM")
    for_nodes = dataclasses.replace(options, roles=())  # The first member has the other ports.
    addresses = tcp_addresses(for_nodes)
    with ExitStack() as resources:
        sockets = unix_sockets(for_nodes, resources)
        pages = await serve_fabric_port(node, data_plane, addresses, sockets, security, watchdog)
        member.answer_first(pages["/metrics"])
        channel = inherited.serve(data_plane, lambda client, head: member.server.take(client, head))
        tasks.spawn(TaskKind.CONTROL_PLANE, "first member", channel)
        keep_diagnosing(node, security, addresses, watchdog)
        tasks.spawn(TaskKind.BOOT, "clients", member.serve_clients(inherited, security))
        cause = await node.run()
    watchdog.stop()
    return exit_code(cause, options.log_format)


class _ChildMember:
    """A further member. It answers the first member, and serves the clients passed to it."""

    def __init__(self, node: Node) -> None:
        self.serving = asyncio.Event()
        self._node = node
        self._not_ready: Watch[str | None] = Watch(NOT_STARTED)
        self._ingress: HttpIngressRole | None = None

    def answer_first(self, metrics: PageHandler) -> None:
        async def read_metrics(_: Peer, __: ReadMemberMetrics) -> MemberMetrics:
            return MemberMetrics((await metrics()).body)

        router = self._node.fabric.router
        router.serve(CheckMember, self._check)
        router.serve(ReadMemberMetrics, read_metrics)
        router.serve(DrainRequests, self._drain)

    async def serve_clients(self, inherited: InheritedState, security: PortSecurity) -> None:
        node = self._node
        await node.ready.until(bool)
        if node.has_role(Role.HTTP_INGRESS):
            listener = Listener(None, tls=security.clients_port("ingress"))
            self._ingress = HttpIngressRole(node, listener, PortSharing(inherited.requests))
            await self._ingress.start()
        self.serving.set()
        node.tasks.spawn(TaskKind.BOOT, "readiness", ReadinessMonitor(node, self._not_ready).run())
        logger.info("member serves", pid=os.getpid(), fabric=node.address.fabric())
        await import_late_parts(node)

    @property
    def server(self) -> HttpServer:
        assert self._ingress is not None, "the first member passes clients only after a check"
        return self._ingress.server

    async def _check(self, _: Peer, check: CheckMember) -> MemberChecked:
        node, live = self._node, self._node.live
        node.host_not_ready.set(check.host_not_ready)
        if check.settings:
            settings = msgspec.msgpack.decode(check.settings, type=Settings)
            live.apply(replace(settings, options=with_reloaded(live.options, settings.options)))
        if check.schema:
            await run_steps(node.cache.install_in_steps(MetadataKind.SCHEMA, check.schema))
        lacks_key, live.lacks_key = live.lacks_key, False
        return MemberChecked(
            is_serving=self.serving.is_set() and not node.tasks.is_stopping,
            schema=node.cache.schema.value.version,
            connections=0 if self._ingress is None else self.server.connection_count,
            lacks_key=lacks_key,
            why_not_ready=self._not_ready.value,
        )

    async def _drain(self, _: Peer, request: DrainRequests) -> RequestsDrained:
        self._node.begin_stop()
        await self._node.drain(request.stage)
        if request.stage is DrainStage.REQUESTS and self._ingress is not None:
            await self._ingress.drain()
        return RequestsDrained()
