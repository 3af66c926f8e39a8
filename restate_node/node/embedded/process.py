"""Runs an embedded node: builds it for the first process that joins, and ends it after the last.

    the starter's options ─▶ node ─▶ link.sock ─▶ ready ─▶ … ─▶ no link for a while ─▶ stop

The node talks to no other: it reaches itself through a socket pair, and refuses a directory whose
cluster has further nodes.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import structlog

from restate_node.access.auth_middleware import Authenticator
from restate_node.node.embedded.directory import (
    make_durable,
    publish_sockets,
    remove_former_sockets,
    watch_files,
    why_not_embedded,
)
from restate_node.node.embedded.links import LinkServer, NodeComponents
from restate_node.node.embedded.log_relay import LogRelay
from restate_node.node.embedded.options import (
    EmbeddedConfig,
    config_text,
    load_embedded,
    remember_run,
    resume_last_run,
)
from restate_node.node.embedded.shutdown import ShutdownMonitor
from restate_node.node.embedded.version_manager import VersionManager
from restate_node.node.node import Node
from restate_node.node.process.addresses import socket_directory
from restate_node.node.process.build import build_node
from restate_node.node.process.errors import CANNOT_BUILD, EXPECTED, StartError
from restate_node.node.process.serve import ProcessHooks, host_node
from restate_node.node.process.setup import prepare_process
from restate_node.node.reloading.reloader import first_settings
from restate_node.node.serving.port_security import PortSecurity
from restate_node.node.start.join import BootError
from restate_node.node.worker_gateway.apis import LinkApis
from restate_node.runtime.log_filter import parse_log_filter
from restate_node.runtime.real.host.memory_limit import free_memory_bytes
from restate_node.runtime.real.host.process_locks import is_locked
from restate_node.runtime.real.sockets.data_plane import LoopbackTransport
from restate_node.runtime.real.sockets.link_sockets import accept_links, accept_starter
from restate_node.runtime.real.sockets.listen_address import BindError
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.telemetry import LineFormat, configure, log_uncaught_exceptions
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.workers.embedding import (
    APPLICATION_URI,
    FABRIC_SOCKET,
    LINK_SOCKET,
    EmbeddedOptions,
)

logger = structlog.get_logger(__name__)

PORT_ARGUMENTS: Final = {"admin": "page", "ingress": "ingress"}
PROCESS_POLL_S: Final = 0.25
PORT_POLL_S: Final = 0.05
PORT_POLLS_MAX: Final = 60
"""How often the start checks a port that is in use. The node of another directory, such as that of
the previous test, may still be stopping.
"""


async def run_embedded(home: Path, lock: int) -> None:
    """Run the node of this data directory until it stops. The processes get all errors."""
    log, shutdown = LogRelay(), ShutdownMonitor()
    links = LinkServer(log, lock, shutdown.stop)
    await accept_starter(links.accept)
    while links.count.value and links.first.value is None:
        await first_change(*revisions(links.count, links.first))
    if (first := links.first.value) is not None:
        try:
            with ExitStack() as resources:
                await _EmbeddedServer(home, lock, first.options, log, links, shutdown).run(
                    resources
                )
            links.refuse(None)
        except (StartError, *CANNOT_BUILD, *EXPECTED) as error:
            links.refuse(str(error))
        except OSError as error:
            links.refuse(f"the node cannot use {home}: {error.strerror or error}")
    log.save()
    await links.close()


class _EmbeddedServer:
    """The node with its links."""

    def __init__(
        self,
        home: Path,
        lock: int,
        given: EmbeddedOptions | None,
        log: LogRelay,
        links: LinkServer,
        shutdown: ShutdownMonitor,
    ) -> None:
        """Prepare the server, without starting the node.

        `given` has the application's options. It is None if the node was started by a process that
        only makes calls.
        """
        self._home = home
        self._lock = lock
        self._given = given
        self._log = log
        self._links = links
        self._shutdown = shutdown

    async def run(self, resources: ExitStack) -> None:
        """Run the node. Raises the reason if it cannot start, or fails."""
        home, shutdown = self._home, self._shutdown
        if reason := why_not_embedded(home):
            raise StartError(reason)
        make_durable(home)
        await remove_former_sockets(home)
        sockets = socket_directory(home, resources)
        config = load_embedded(home, sockets, self._given or resume_last_run(home))
        options, memory_bytes = config.loaded.options, free_memory_bytes()
        self._begin_log(config)
        prepare_process(memory_bytes)
        await _wait_for_ports(config)
        settings, security = first_settings(options), PortSecurity(options)
        plane = LoopbackTransport(str(options.advertised_address))
        node = build_node(options, plane, memory_bytes)
        node.workers.schemes += (APPLICATION_URI,)
        node.waits_for_steps = False  # The application's next start would wait for this node.
        if options.checks_tokens:
            node.live.apply(settings)
        publish_sockets(home, sockets, resources)
        resources.callback((await accept_links(sockets / LINK_SOCKET, self._links.accept)).close)
        paths = {"fabric": sockets / FABRIC_SOCKET}
        process = ProcessHooks(
            plane,
            security,
            config.addresses,
            paths,
            config.file,
            on_signal=shutdown.signalled,
            is_embedded=True,
        )
        node.tasks.spawn(TaskKind.BOOT, "links", self._serve(node, process))
        node.tasks.spawn(TaskKind.BOOT, "other nodes", _refuse_cluster(node))
        node.tasks.spawn(TaskKind.BOOT, "ending", self._end(node, lingers=not config.addresses))
        watching = watch_files(
            home, self._lock, sockets, shutdown.stop, self._links.check_installation
        )
        node.tasks.spawn(TaskKind.BACKGROUND, "directory", watching)
        cause = await host_node(node, process)
        if cause.error is not None:
            trace = None if isinstance(cause.error, EXPECTED) else cause.error
            if self._links.has_served or trace is not None:
                logger.error("the node has failed", reason=str(cause.error), exc_info=trace)
            raise StartError(str(cause.error) or cause.reason)

    def _begin_log(self, config: EmbeddedConfig) -> None:
        admitted, complaints = parse_log_filter(config.loaded.options.log_filter)
        configure(LineFormat.JSON, admitted, colours=False, output=self._log)
        log_uncaught_exceptions()
        for line in (*config.loaded.warnings, *complaints):
            logger.warning(line)

    async def _serve(self, node: Node, process: ProcessHooks) -> None:
        """Serve the links. Only this OS user can open a link, so requests need no token.

        If a process that only makes calls has started this node, no application may use the node,
        because it lacks the application's environment variables.
        """
        given = self._given
        text = given and config_text(given)

        def runs_with(options: EmbeddedOptions) -> bool:
            with suppress(OSError, UnicodeDecodeError):
                return options == given and config_text(options) == text
            return False

        await process.listening.wait()
        node.tasks.spawn(TaskKind.BACKGROUND, "leases", _check_former_processes(node, self._home))
        if given is not None:
            remember_run(node.ports.disk, given)
        apis = LinkApis(node, Authenticator("ingress", node.clock, node.ports.meters))
        self._links.serve(NodeComponents(apis, VersionManager(node), runs_with))

    async def _end(self, node: Node, *, lingers: bool) -> None:
        node.tasks.request_shutdown(await self._shutdown.wait(self._links, lingers=lingers))


async def _wait_for_ports(config: EmbeddedConfig) -> None:
    """Wait until the node's ports are free. Raises StartError if one stays in use."""
    for name, address in config.addresses.items():
        for polls_left in reversed(range(PORT_POLLS_MAX)):
            try:
                address.check_free()
                break
            except BindError as error:
                if not polls_left:
                    remedy = f"stop what uses it, or change {PORT_ARGUMENTS[name]}="
                    raise StartError(f"{error}; {remedy}") from None
            await asyncio.sleep(PORT_POLL_S)


async def _check_former_processes(node: Node, home: Path) -> None:
    """Renew the leases of each process of the previous node until it ends, then revoke them."""
    leases = node.workers.leases
    assert leases is not None, "the node has started"
    while missing := leases.table.value.missing():
        for holder in missing:
            (leases.renew if is_locked(home, holder.process) else leases.revoke)(holder.process)
        await asyncio.sleep(PROCESS_POLL_S)


async def _refuse_cluster(node: Node) -> None:
    """Raise BootError once the cluster has a second node, which could not reach an embedded
    node.
    """
    nodes = await node.cache.nodes.until(lambda nodes: len(list(nodes.all_nodes())) > 1)
    names = ", ".join(sorted(each.name for each in nodes.all_nodes()))
    raise BootError(
        f"{node.options.base_dir} has grown into a cluster ({names}): run it with restate-node, "
        "and use restate_node.connect"
    )
