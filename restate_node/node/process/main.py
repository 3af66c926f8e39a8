"""Runs a node as a process. It logs one line when the node is ready, and prints one if it fails.

The process finds mistakes such as a port in use or a locked directory before it writes anything.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from restate_node.node.config.resolution import NOTHING_INFERRED, InferredOptions
from restate_node.node.health.readiness_monitor import ReadinessMonitor
from restate_node.node.members.launcher import (
    member_processes,
    plan_host,
    supervise,
    why_not_started,
)
from restate_node.node.node import Node
from restate_node.node.process.addresses import check_free, group_sockets, unix_sockets
from restate_node.node.process.build import build_node, name_in_log
from restate_node.node.process.errors import CANNOT_BUILD, StartError, exit_code
from restate_node.node.process.fabric_port import serve_fabric_port
from restate_node.node.process.late_imports import import_late_parts
from restate_node.node.process.log_setup import print_on_terminal
from restate_node.node.process.ready_lines import announce
from restate_node.node.process.setup import (
    open_data_plane,
    prepare_process,
    watch_process,
)
from restate_node.node.process.signals import follow_signals, keep_reloading
from restate_node.node.reloading.reloader import ConfigFile, first_settings
from restate_node.node.serving.lazy_admin_api import lazy_admin_api
from restate_node.node.serving.listeners import ClientPorts, Listener, tcp_addresses, why_no_socket
from restate_node.node.serving.port_security import PortSecurity
from restate_node.node.serving.readiness import report_readiness
from restate_node.node.start.summary import start_summary
from restate_node.runtime.real.host.cpu_load import CpuLoad
from restate_node.runtime.real.host.group_access import open_sockets
from restate_node.runtime.real.host.systemd import SystemdNotifier
from restate_node.runtime.real.loop import LoopWatchdog
from restate_node.runtime.real.processes import RealProcesses
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.task_center import ShutdownCause, TaskKind
from restate_node.runtime.telemetry import name_node
from restate_node.types.nodes import Role
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.node import NodeOptions


@dataclass(frozen=True, slots=True)
class ProcessHooks:
    """The ports, signal handling and callbacks that a process supplies to its node.

    The events `listening` and `serving` mark the last steps of the start.
    """

    data_plane: DataPlane
    security: PortSecurity
    addresses: dict[str, ListenAddress]
    """The TCP ports to open."""
    sockets: Mapping[str, Path]
    file: ConfigFile | None = None
    ends_with_terminal: bool = False
    further: RealProcesses | None = None
    on_signal: Callable[[str], None] | None = None
    """What SIGTERM and SIGINT do, if they do not stop the node at once."""
    is_embedded: bool = False
    """Whether the node is embedded. Its terminal then belongs to its application, and its socket is
    only for `restatectl`."""
    group_sockets: tuple[Path, ...] = ()
    """The sockets that the group of the data directory may use."""
    listening: asyncio.Event = field(default_factory=asyncio.Event)
    serving: asyncio.Event = field(default_factory=asyncio.Event)


async def run_process(
    options: NodeOptions,
    file: ConfigFile | None = None,
    *,
    ends_with_terminal: bool = False,
    inferred: InferredOptions = NOTHING_INFERRED,
) -> int:
    """Run a node until it stops, and return the exit code. Raises StartError if it cannot start."""
    members = plan_host(options)
    options = replace(options, members=members.wanted)
    prepare_process(members.first_bytes)
    addresses = tcp_addresses(options)
    for name, address in addresses.items():
        check_free(name, address)
    for name, mode in options.listen_modes.items():
        if mode is ListenMode.UNIX and (obstacle := why_no_socket(options, name)):
            raise StartError(obstacle)
    if obstacle := why_not_started(options, members):
        raise StartError(obstacle)
    for_group = group_sockets(options)
    try:
        settings, security = first_settings(options), PortSecurity(options)
        data_plane = open_data_plane(options, security)
        further = member_processes(options, data_plane, members)
        numbers_file = further and further.numbers_file
        node = build_node(
            options,
            data_plane,
            members.first_bytes,
            inferred,
            numbers_file,
            admits_group=bool(for_group),
        )
    except CANNOT_BUILD as error:
        raise StartError(str(error)) from None
    if further is not None:
        name_node(partial(name_in_log, node), member=1)
        node.members = supervise(node, further, members)
    if options.checks_tokens:
        node.live.apply(settings)
    with ExitStack() as resources:
        sockets = unix_sockets(options, resources)
        hosting = ProcessHooks(
            data_plane,
            security,
            addresses,
            sockets,
            file,
            ends_with_terminal,
            further,
            group_sockets=for_group,
        )
        return exit_code(await host_node(node, hosting), options.log_format)


async def host_node(node: Node, hosting: ProcessHooks) -> ShutdownCause:
    """Run the node with its servers and signals, until it stops. Raises StartError."""
    security, addresses, meters = hosting.security, hosting.addresses, node.ports.meters
    has_keys = keep_reloading(node, hosting.file, hosting.ends_with_terminal)
    report_readiness(SystemdNotifier(os.environ), node.tasks, node.host_not_ready)
    watchdog = watch_process(
        node.tasks, meters, node.live, security, node.ports.memory_bytes, hosting.serving
    )
    security.warn_if_open(node.live)
    await serve_fabric_port(
        node, hosting.data_plane, addresses, hosting.sockets, security, watchdog
    )
    open_sockets(hosting.group_sockets)
    follow_signals(hosting.on_signal or node.tasks.request_shutdown)
    keep_diagnosing(node, security, addresses, watchdog)
    clients = _client_ports(node, hosting, has_keys)
    node.tasks.spawn(TaskKind.BOOT, "client ports", _finish_start(node, hosting, clients.opened))
    cause = await node.run(clients)
    watchdog.stop()
    return cause


def keep_diagnosing(
    node: Node,
    security: PortSecurity,
    addresses: Mapping[str, ListenAddress],
    watchdog: LoopWatchdog,
) -> None:
    """Add the facts that only a real process has to the doctor, and start it on an admin node."""
    node.doctor.own.load = CpuLoad().read
    node.doctor.own.paused_share = watchdog.paused_share
    node.doctor.own.security = lambda: security.facts(addresses, node.live.options)
    if node.has_role(Role.ADMIN):
        node.tasks.spawn(TaskKind.BACKGROUND, "diagnosis", node.doctor.watch())


def _client_ports(node: Node, hosting: ProcessHooks, has_keys: asyncio.Event) -> ClientPorts:
    def listener(name: str) -> Listener | None:
        address, socket_path = hosting.addresses.get(name), hosting.sockets.get(name)
        if address is None and socket_path is None:
            return None
        return Listener(address, socket_path, hosting.security.clients_port(name))

    async def prepare() -> None:
        if node.members is not None:
            await node.members.start(node.parts)
        await has_keys.wait()

    admin, ingress = listener("admin"), listener("ingress")
    admin_api = partial(lazy_admin_api, node)
    return ClientPorts(admin, admin_api, ingress, hosting.further, prepare, asyncio.Event())


async def _finish_start(node: Node, hosting: ProcessHooks, opened: asyncio.Event) -> None:
    """When the ports for clients are open, open the port for workers, and report readiness."""
    await opened.wait()
    open_sockets(hosting.group_sockets)
    addresses, sockets, security = hosting.addresses, hosting.sockets, hosting.security
    if "workers" in addresses:
        from restate_node.node.serving.workers_port import serve_workers

        await serve_workers(node, addresses["workers"], security.clients_port("workers"))
    hosting.listening.set()
    node.tasks.spawn(TaskKind.BOOT, "readiness", ReadinessMonitor(node, node.host_not_ready).run())
    served = {**addresses} if hosting.is_embedded else {**sockets, **addresses}
    await announce(node, served, security.open_ports(addresses, node.live.options))
    if not hosting.is_embedded:
        options = node.address.applied_to(node.options)
        print_on_terminal(start_summary(options), options.log_format)
    hosting.serving.set()
    await import_late_parts(node, has_ports=bool(served))
