"""Runs a node as a process: with real ports, servers and signals. It logs one line when the node is
ready, and prints one line if it fails.

    TCP port ─────▶ PortMultiplexer ─┬─ frames ─▶ DataPlane ─▶ Node.fabric
    admin port ───▶ REST             └─ HTTP ───▶ ControlPlane (gRPC, /health …)
    ingress port ─▶ Ingress

The process finds mistakes such as a port in use or a locked directory before it writes anything.
"""

from __future__ import annotations

import asyncio
import os
import random
import signal
import tempfile
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog

from restate_node.access.audit import DenialLog
from restate_node.cluster.metadata.cache import ClusterMismatchError
from restate_node.cluster.metadata.sync import NodeSupersededError
from restate_node.installation import Extra
from restate_node.node.config.errors import ConfigError
from restate_node.node.config.resolution import NOTHING_INFERRED, InferredOptions
from restate_node.node.diagnostics.bundle_details import read_details
from restate_node.node.health.readiness_monitor import ReadinessMonitor
from restate_node.node.identity.marker import MarkerError
from restate_node.node.job_child import start_job_process
from restate_node.node.members.launcher import (
    member_processes,
    plan_host,
    supervise,
    why_not_started,
)
from restate_node.node.node import Node
from restate_node.node.ports import Ports
from restate_node.node.process.log_setup import print_failure, print_on_terminal
from restate_node.node.process.setup import (
    open_data_plane,
    open_tracer,
    prepare_process,
    watch_process,
)
from restate_node.node.reloading.jwks_refresher import JwksRefresher
from restate_node.node.reloading.reloader import ConfigFile, Reloader, first_settings
from restate_node.node.reloading.sighup import follow_hangups
from restate_node.node.serving.control_audit import ControlAudit
from restate_node.node.serving.control_endpoints import (
    METHODS_MODULE,
    METRICS_MODULE,
    methods,
    node_ctl,
    pages,
)
from restate_node.node.serving.http_ports import ADMIN_MODULE, admin_server, main_ingress_server
from restate_node.node.serving.listeners import tcp_addresses, why_no_socket
from restate_node.node.serving.node_ctl import AddressKind, NamedAddress
from restate_node.node.serving.port_security import PortSecurity
from restate_node.node.serving.readiness import report_readiness
from restate_node.node.start.join import BootError
from restate_node.node.start.summary import start_summary
from restate_node.protocol.memory_quotas import MemoryQuotas
from restate_node.roles.admin.sql.errors import HOW_TO_INSTALL_SQL
from restate_node.roles.admin.sql.query_process import QUERY_PROGRAM, QUERY_VARIABLES
from restate_node.roles.log_server.start import StartupError
from restate_node.roles.metadata_server.participant import StorageMismatchError
from restate_node.roles.metadata_server.storage import CorruptMetadata
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import ObjectStore, OpenObjects, StoreError
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.control_plane.application import GRPC_MODULE
from restate_node.runtime.real.control_plane.handlers import PageHandler
from restate_node.runtime.real.control_plane.server import ControlPlane, ControlPlaneOptions
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.host.cpu_limit import usable_cores
from restate_node.runtime.real.host.cpu_load import CpuLoad
from restate_node.runtime.real.host.open_files import open_files_max
from restate_node.runtime.real.host.systemd import SystemdNotifier
from restate_node.runtime.real.http.http2_manager import HTTP2_MODULE
from restate_node.runtime.real.http.server import HttpServer
from restate_node.runtime.real.lazy import import_in_thread
from restate_node.runtime.real.loop import LoopWatchdog
from restate_node.runtime.real.objects.store import open_objects, open_url
from restate_node.runtime.real.processes import RealCoprocess, RealProcesses
from restate_node.runtime.real.rocksdb.options import StoreMemory
from restate_node.runtime.real.services.identity import IdentityKeyError
from restate_node.runtime.real.services.transport import open_services, request_signer
from restate_node.runtime.real.shared_numbers import RealSharedNumbers
from restate_node.runtime.real.sockets.certificates import CertificateError
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress
from restate_node.runtime.real.sockets.port_multiplexer import MultiplexerOptions, PortMultiplexer
from restate_node.runtime.real.sockets.unix_socket import SOCKET_PATH_BYTES_MAX
from restate_node.runtime.request_identity import NullSigner
from restate_node.runtime.shared_numbers import LocalNumbers
from restate_node.runtime.task_center import ShutdownCause, TaskKind
from restate_node.runtime.telemetry import name_node
from restate_node.types.archives.snapshots import DirectoryDestination, parse_destination
from restate_node.types.data_format import UnsupportedFormat
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus, RunMode
from restate_node.types.nodes import Role
from restate_node.types.options.choices import ListenMode, LogFormat
from restate_node.types.options.node import NodeOptions

logger = structlog.get_logger(__name__)

EXIT_OK: Final = 0
EXIT_FAILED: Final = 1
POLL_S: Final = 0.25
POLLS_MAX: Final = 240
"""The polls for active partitions, a minute in all. Other log lines report slower partitions."""
LATE_IMPORTS_AFTER_S: Final = 0.5
LATE_MODULES: Final = (
    "restate_node.node.admin_services.replays",
    "restate_node.roles.admin.releases.blocked_schedules",
    "restate_node.protocol.diagnosis.evaluation",
)
"""Modules that a thread imports after the start. Their first use would import them on the loop."""
EXPECTED: Final = (
    BootError,
    StartupError,
    CorruptMetadata,
    StorageMismatchError,
    UnsupportedFormat,
    ClusterMismatchError,
    NodeSupersededError,
    StoreError,
    BindError,
)
"""Failures that operators can correct. Their messages say how, so the log needs no stack."""
CANNOT_BUILD: Final = (CertificateError, ConfigError, IdentityKeyError, StoreError, MarkerError)
TARGET: Final = "restate_core::task_center"
"""The name of the module in Restate's server. Its operators search logs for this line."""


class StartError(Exception):
    """The process cannot start like this. The message is one line that says what to change."""


@dataclass(frozen=True, slots=True)
class ProcessHooks:
    """What a process puts around its node. The events are the last steps of the start."""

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
    """Its terminal belongs to its application, and its socket is only for `restatectl`."""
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
        _check_free(name, address)
    for name, mode in options.listen_modes.items():
        if mode is ListenMode.UNIX and (obstacle := why_no_socket(options, name)):
            raise StartError(obstacle)
    if obstacle := why_not_started(options, members):
        raise StartError(obstacle)
    try:
        settings, security = first_settings(options), PortSecurity(options)
        data_plane = open_data_plane(options, security)
        further = member_processes(options, data_plane, members)
        numbers_file = further and further.numbers_file
        node = build_node(options, data_plane, members.first_bytes, inferred, numbers_file)
    except CANNOT_BUILD as error:
        raise StartError(str(error)) from None
    if further is not None:
        name_node(partial(_name_in_log, node), member=1)
        node.members = supervise(node, further, members)
    if options.checks_tokens:
        node.live.apply(settings)
    with ExitStack() as resources:
        sockets = unix_sockets(options, resources)
        hosting = ProcessHooks(
            data_plane, security, addresses, sockets, file, ends_with_terminal, further
        )
        return exit_code(await host_node(node, hosting), options.log_format)


async def host_node(node: Node, hosting: ProcessHooks) -> ShutdownCause:
    """Run the node with its servers and signals, until it stops. Raises StartError."""
    security, addresses, meters = hosting.security, hosting.addresses, node.ports.meters
    has_keys = _keep_reloading(node, hosting.file, hosting.ends_with_terminal)
    report_readiness(SystemdNotifier(os.environ), node.tasks, node.host_not_ready)
    watchdog = watch_process(
        node.tasks, meters, node.live, security, node.ports.memory_bytes, hosting.serving
    )
    security.warn_if_open(node.live)
    await serve_fabric_port(
        node, hosting.data_plane, addresses, hosting.sockets, security, watchdog
    )
    _follow_signals(hosting.on_signal or node.tasks.request_shutdown)
    keep_diagnosing(node, security, addresses, watchdog)
    node.tasks.spawn(TaskKind.BOOT, "client ports", _serve_clients(node, hosting, has_keys))
    cause = await node.run()
    watchdog.stop()
    return cause


def build_node(
    options: NodeOptions,
    data_plane: DataPlane,
    memory_bytes: int,
    inferred: InferredOptions = NOTHING_INFERRED,
    numbers_file: int | None = None,
) -> Node:
    """A node with real ports. Members share `numbers_file`. Raises StartError, CANNOT_BUILD."""
    directory = Path(options.base_dir) / str(options.node_name)
    shares = MemoryQuotas.of(memory_bytes, options.rocksdb_total_memory_size_bytes)
    disk = RealDisk(
        directory,
        StoreMemory(shares.block_cache, shares.write_buffers),
        direct_io=not options.log_server.rocksdb_disable_direct_io_for_flush_and_compactions,
    )
    seed = int.from_bytes(os.urandom(16), "big")
    rng = random.Random(seed)
    objects = _objects(options, random.Random(rng.getrandbits(64)))
    meters = Meters()
    # Workers call services, and admins discover them.
    calls_services = Role.WORKER in options.roles or Role.ADMIN in options.roles
    signs = calls_services or options.workers.bind_port is not None
    signer = request_signer(options, RealClock()) if signs else NullSigner()
    services = open_services(options, signer, meters) if calls_services else None
    ports = Ports(
        clock=RealClock(),
        transport=data_plane,
        disk=disk,
        rng=rng,
        objects=objects,
        services=services,
        signer=signer,
        memory_bytes=memory_bytes,
        meters=meters,
        tracer=open_tracer(options),
        start_query_process=partial(RealCoprocess, QUERY_PROGRAM, QUERY_VARIABLES),
        start_job_process=partial(start_job_process, directory),
        open_backup=_backups(options, random.Random(rng.getrandbits(64))),
        cores=usable_cores(),
        loop_cpu_s=time.thread_time,
        numbers=LocalNumbers() if numbers_file is None else RealSharedNumbers(numbers_file),
    )
    node = Node(options, ports, str(directory), inferred)
    name_node(partial(_name_in_log, node))
    if services is not None:
        node.live.follow(services.follow)
        services.borrow_from(node.memory)
    return node


def _name_in_log(node: Node) -> str:
    """A node gets its id when it joins."""
    return str(node.cache.me or node.options.node_name)


def _objects(options: NodeOptions, rng: random.Random) -> ObjectStore | None:
    try:
        opened = open_objects(options.worker.snapshots, rng)
    except ValueError as error:
        raise StartError(str(error)) from None
    return None if opened is None else opened[0]


def _backups(options: NodeOptions, rng: random.Random) -> OpenObjects:
    """Check the options now, so that a mistake stops the start. Create the last directory of a
    `file://` destination, but none above it: a missing one may be a disk that is not mounted.
    """
    access = options.backup.or_access_of(options.worker.snapshots)
    try:
        open_objects(access, rng)
    except ValueError as error:
        raise StartError(str(error)) from None
    destination = access.destination and parse_destination(access.destination)
    if isinstance(destination, DirectoryDestination):
        with suppress(OSError):  # The first request reports it.
            Path(destination.directory).mkdir(mode=0o750)
    return partial(open_url, access, rng)


async def serve_fabric_port(
    node: Node,
    data_plane: DataPlane,
    addresses: dict[str, ListenAddress],
    sockets: Mapping[str, Path],
    security: PortSecurity,
    watchdog: LoopWatchdog,
) -> Mapping[str, PageHandler]:
    """Start the servers, wait until they listen, and return their pages. If one fails, the node
    stops.
    """
    handlers = node_ctl(node, _bound(addresses, sockets))
    compacting = handlers.compactor.run(node.disk_watch, node.ports.clock)
    node.tasks.spawn(TaskKind.BACKGROUND, "compaction", compacting)
    refusals = DenialLog("fabric", node.ports.clock, node.ports.meters)
    admission = security.admission(lambda: node.clock.unix_ms() / 1000, refusals)
    audit = ControlAudit(security.name_of, node.ports.clock)
    slots_max = max(1, open_files_max() // 16)
    limits = ControlPlaneOptions(
        connections_max=min(ControlPlaneOptions().connections_max, slots_max)
    )
    plain = pages(node, handlers, watchdog)
    node.metrics_page = plain["/metrics"]
    node.doctor.own.details = partial(read_details, node.live, plain["/metrics"])
    # Without a TCP port, other nodes use the socket, too.
    path, is_for_nodes = sockets.get("fabric"), node.options.listen_mode is ListenMode.UNIX
    control_plane = ControlPlane(
        methods(node, handlers, audit),
        plain,
        None if is_for_nodes else path,
        limits,
        is_admitted=admission,
    )
    multiplexer = PortMultiplexer(
        addresses.get("fabric"),
        data_plane.accept_connection,
        control_plane.accept,
        MultiplexerOptions(unidentified_max=min(MultiplexerOptions().unidentified_max, slots_max)),
        socket_path=path if is_for_nodes else None,
        tls=security.nodes_port(),
    )
    tasks = [
        node.tasks.spawn(TaskKind.CONTROL_PLANE, "control plane", control_plane.run()),
        node.tasks.spawn(TaskKind.CONTROL_PLANE, "fabric port", multiplexer.run()),
    ]
    started = [control_plane.started.wait(), multiplexer.started.wait()]
    await _first_failure_or_all(tasks, started)
    return plain


async def _serve_clients(node: Node, hosting: ProcessHooks, has_keys: asyncio.Event) -> None:
    """Open the ports for clients when the node is ready: earlier, they could only reject requests.
    Log that the node is ready when they listen.
    """
    await node.ready.until(bool)
    if node.members is not None:
        await node.members.start(node.parts)
    await has_keys.wait()
    addresses, sockets, security = hosting.addresses, hosting.sockets, hosting.security
    servers: list[HttpServer] = []
    builders = {
        "admin": admin_server,
        "ingress": partial(main_ingress_server, further=hosting.further),
    }
    for name, build in builders.items():
        if name in addresses or name in sockets:
            tls = security.clients_port(name)
            server = build(node, addresses.get(name), sockets.get(name), tls)
            node.tasks.spawn(TaskKind.INGRESS, f"{name} port", server.run())
            servers.append(server)
    for server in servers:
        await server.started.wait()
    if "workers" in addresses:
        from restate_node.node.serving.workers_port import serve_workers

        await serve_workers(node, addresses["workers"], security.clients_port("workers"))
    hosting.listening.set()
    node.tasks.spawn(TaskKind.BOOT, "readiness", ReadinessMonitor(node, node.host_not_ready).run())
    served = {**addresses} if hosting.is_embedded else {**sockets, **addresses}
    await _announce(node, served, security.open_ports(addresses, node.live.options))
    if not hosting.is_embedded:
        options = node.address.applied_to(node.options)
        print_on_terminal(start_summary(options), options.log_format)
    hosting.serving.set()
    await import_late_parts(node, has_ports=bool(served))


async def import_late_parts(node: Node, *, has_ports: bool = True) -> None:
    """Import what the start has left out, so that its first use does not wait for that. The first
    calls go ahead, because the thread would compete with them for the interpreter.
    """
    await asyncio.sleep(LATE_IMPORTS_AFTER_S)
    modules = [*LATE_MODULES]
    if has_ports:  # A node without ports rarely needs these, and they take memory.
        modules += (HTTP2_MODULE, METHODS_MODULE, GRPC_MODULE, METRICS_MODULE)
        if node.has_role(Role.ADMIN):
            modules += (ADMIN_MODULE, "restate_node.node.admin_services.releases")
    for module in modules:
        await import_in_thread(module)


def _bound(addresses: dict[str, ListenAddress], sockets: Mapping[str, Path]) -> list[NamedAddress]:
    names = {
        "fabric": "message-fabric-server",
        "admin": "admin-api-server",
        "ingress": "http-ingress-server",
        "workers": "workers-server",
    }
    bound = [
        NamedAddress(names[name], str(address), AddressKind.TCP)
        for name, address in addresses.items()
    ]
    return bound + [
        NamedAddress(names[name], f"unix:{path}", AddressKind.UNIX)
        for name, path in sockets.items()
    ]


async def _first_failure_or_all(
    tasks: Sequence[asyncio.Task[None]], started: Sequence[Coroutine[Any, Any, Any]]
) -> None:
    """Wait until all have started. Raises StartError if one of the tasks ends."""
    everything = asyncio.gather(*started)
    await asyncio.wait([everything, *tasks], return_when=asyncio.FIRST_COMPLETED)
    everything.cancel()
    for task in tasks:
        if task.done() and not task.cancelled() and (error := task.exception()) is not None:
            raise StartError(str(error)) from None


def keep_diagnosing(
    node: Node,
    security: PortSecurity,
    addresses: Mapping[str, ListenAddress],
    watchdog: LoopWatchdog,
) -> None:
    """Give the diagnosis the facts that only a real process has, and run it on an admin node."""
    node.doctor.own.load = CpuLoad().read
    node.doctor.own.paused_share = watchdog.paused_share
    node.doctor.own.security = lambda: security.facts(addresses, node.live.options)
    if node.has_role(Role.ADMIN):
        node.tasks.spawn(TaskKind.BACKGROUND, "diagnosis", node.doctor.watch())


def _follow_signals(stop: Callable[[str], None]) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        name = signal.Signals(number).name
        loop.add_signal_handler(number, stop, f"received {name}")


def _keep_reloading(node: Node, file: ConfigFile | None, ends_with_terminal: bool) -> asyncio.Event:
    """Follow the files, SIGHUP and the OIDC provider. The event is set when the provider was
    asked once.
    """
    reloader, keys = Reloader(node.live, file), JwksRefresher(node.live)
    node.doctor.own.mounted = lambda: reloader.mounted
    node.doctor.own.rejected = lambda: reloader.rejected
    node.doctor.own.provider = keys.facts
    node.tasks.spawn(TaskKind.BACKGROUND, "reloader", reloader.run())
    node.tasks.spawn(TaskKind.BACKGROUND, "provider keys", keys.run())
    stop = partial(node.tasks.request_shutdown, "the terminal has closed")
    hangups = follow_hangups(reloader.ask, stop if ends_with_terminal else None)
    node.tasks.spawn(TaskKind.BACKGROUND, "hangups", hangups)
    return keys.has_tried


async def _announce(
    node: Node, addresses: Mapping[str, ListenAddress | Path], open_ports: Sequence[str]
) -> None:
    if "admin" in addresses and not Extra.SQL.is_installed:
        logger.info(HOW_TO_INSTALL_SQL)
    ports = {
        "fabric": node.address.fabric,
        "admin": node.address.admin,
        "ingress": node.address.ingress,
    }
    shown = {
        name: ports[name]() if name in ports else str(address)
        for name, address in addresses.items()
    }
    logger.info(
        "ready",
        node=str(node.cache.me),
        cluster=node.options.cluster_name,
        roles=" | ".join(sorted(role.value for role in node.options.roles)),
        **shown,
        **({"open_to_anybody": ", ".join(open_ports)} if open_ports else {}),
    )
    statuses = await _caught_up(node)
    led = sum(status.effective_mode is RunMode.LEADER for status in statuses)
    if statuses:
        logger.info("serving", partitions=len(statuses), led=led, **shown)


async def _caught_up(node: Node) -> Sequence[ProcessorStatus]:
    """Wait until all partitions of this node are active, and return their statuses. After a minute,
    return an empty list.
    """
    if node.partitions is None:
        return []
    for _ in range(POLLS_MAX):
        statuses = node.partitions.statuses()
        if statuses and all(status.replay_status is ReplayStatus.ACTIVE for status in statuses):
            return statuses
        await asyncio.sleep(POLL_S)
    return []


def exit_code(cause: ShutdownCause, log_format: LogFormat) -> int:
    """Log why the node has stopped, and return the exit code."""
    if cause.error is None:
        logger.info("stopped", reason=cause.reason)
        return EXIT_OK
    expected = isinstance(cause.error, EXPECTED)
    line = f"{TARGET}: Shutting down: task {cause.task} failed with: {cause.error!s}"
    logger.error(line, exc_info=None if expected else cause.error)
    if log_format is not LogFormat.JSON:
        shown = cause.error if expected else cause.reason
        print_failure(str(shown))
    return EXIT_FAILED


def _check_free(name: str, address: ListenAddress) -> None:
    """Raise StartError if a port is in use, before the node writes to the data directory."""
    key = "bind-port" if name == "fabric" else f"{name}.bind-port"
    try:
        address.check_free()
    except BindError as error:
        raise StartError(f"{error}; stop what uses it, or change {key}") from None


def unix_sockets(options: NodeOptions, resources: ExitStack) -> dict[str, Path]:
    """The unix socket of each port that has one. Raises StartError."""
    modes = {name: one for name, one in options.listen_modes.items() if one is not ListenMode.TCP}
    directory = (Path(options.base_dir) / str(options.node_name)).absolute()
    if modes and ListenMode.UNIX not in modes.values():  # Else clients rely on the path.
        directory = socket_directory(directory, resources)
    return {name: directory / f"{name}.sock" for name in modes}


def socket_directory(data_directory: Path, resources: ExitStack) -> Path:
    """The data directory, or a temporary one if that path is too long for the kernel. A container
    with a read-only root may have none, so it is made only then. Raises StartError.
    """
    directory = data_directory.absolute()
    if len(os.fsencode(directory / "ingress.sock")) <= SOCKET_PATH_BYTES_MAX:
        return directory
    try:
        return Path(resources.enter_context(tempfile.TemporaryDirectory(prefix="restate-")))
    except OSError as error:
        raise StartError(
            f"the sockets of this node need a path shorter than {directory}, or a temporary "
            f"directory ({error.strerror}): shorten base-dir, or set TMPDIR to a writable one"
        ) from None
