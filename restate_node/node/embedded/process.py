"""Runs an embedded node: builds it for the first process that joins, and ends it after the last.

    the starter's wishes ─▶ node ─▶ link.sock ─▶ ready ─▶ … ─▶ no link for a while ─▶ stop

The node talks to no other: it reaches itself through a socket pair, and refuses a directory whose
cluster has further nodes.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from restate_node.access.gate import Gate
from restate_node.node.boot import BootError
from restate_node.node.embedded.code import RunningCode, WithApplication
from restate_node.node.embedded.directory import (
    end_when_removed,
    make_durable,
    publish_sockets,
    why_not_embedded,
)
from restate_node.node.embedded.links import Links, Serving
from restate_node.node.embedded.log_relay import LogRelay
from restate_node.node.embedded.options import EmbeddedConfig, config_text, load_embedded
from restate_node.node.node import Node
from restate_node.node.process import (
    CANNOT_BUILD,
    EXPECTED,
    Hosting,
    StartError,
    build_node,
    host_node,
    socket_directory,
)
from restate_node.node.process_setup import prepare_process
from restate_node.node.reloading.reloader import first_settings
from restate_node.node.serving.ingress_api import ingress_api
from restate_node.node.serving.port_security import PortSecurity
from restate_node.runtime.log_filter import parse_log_filter
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.host.memory_limit import free_memory_bytes
from restate_node.runtime.real.link.listening import accept_links, accept_starter
from restate_node.runtime.real.link.transport import LinkTransport
from restate_node.runtime.real.services.transport import request_signer
from restate_node.runtime.real.sockets.data_plane import LonePlane
from restate_node.runtime.real.sockets.front_address import AddressUnusable
from restate_node.runtime.tasks import TaskKind
from restate_node.runtime.telemetry import LineFormat, configure, log_uncaught_exceptions
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.embedding import FABRIC_SOCKET, LINK_SOCKET, NodeWishes

logger = structlog.get_logger(__name__)

LINGER_S: Final = 5.0
"""A reloader has started the next process by then."""
PORT_ARGUMENTS: Final = {"admin": "page", "ingress": "ingress"}


async def run_embedded(home: Path, lock: int) -> None:
    """Run the node of this data directory until it stops. The processes get all errors."""
    log, stop = LogRelay(), Watch[str | None](None)
    links = Links(log, stop.set)
    await accept_starter(links.accept)
    while links.count.value and links.wishes.value is None:
        await first_change(*revisions(links.count, links.wishes))
    if (wishes := links.wishes.value) is not None:
        try:
            with ExitStack() as resources:
                await _Embedded(home, lock, wishes, log, links, stop).run(resources)
            links.refuse(None)
        except (StartError, *CANNOT_BUILD, *EXPECTED) as error:
            links.refuse(str(error))
        except OSError as error:
            links.refuse(f"the node cannot use {home}: {error.strerror or error}")
    log.save()
    await links.close()


class _Embedded:
    """The node, and what decides about its end."""

    def __init__(
        self,
        home: Path,
        lock: int,
        wishes: NodeWishes,
        log: LogRelay,
        links: Links,
        stop: Watch[str | None],
    ) -> None:
        self._home = home
        self._lock = lock
        self._wishes = wishes
        self._log = log
        self._links = links
        self._stop = stop

    async def run(self, resources: ExitStack) -> None:
        """Run the node. Raises the reason if it cannot start, or fails."""
        if reason := why_not_embedded(self._home):
            raise StartError(reason)
        make_durable(self._home)
        sockets = socket_directory(self._home, resources)
        config = load_embedded(self._home, sockets, self._wishes)
        options, memory_bytes = config.loaded.options, free_memory_bytes()
        self._begin_log(config)
        prepare_process(memory_bytes)
        _check_ports(config)
        settings, security = first_settings(options), PortSecurity(options)
        signer = request_signer(options, RealClock())
        attempts, plane = LinkTransport(signer), LonePlane(str(options.advertised_address))
        node = build_node(options, plane, memory_bytes, partial(WithApplication, attempts))
        if options.checks_tokens:
            node.live.apply(settings)
        publish_sockets(self._home, sockets, resources)
        resources.callback((await accept_links(sockets / LINK_SOCKET, self._links.accept)).close)
        paths = {"fabric": sockets / FABRIC_SOCKET}
        hosting = Hosting(plane, security, config.addresses, paths, config.file)
        code = RunningCode(node, attempts, signer)
        node.tasks.spawn(TaskKind.BOOT, "links", self._serve(node, hosting, code))
        node.tasks.spawn(TaskKind.BOOT, "other nodes", _refuse_cluster(node))
        node.tasks.spawn(TaskKind.BOOT, "last link", self._stop_when_unused(node))
        node.tasks.spawn(TaskKind.BACKGROUND, "directory", end_when_removed(self._home, self._lock))
        cause = await host_node(node, hosting)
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

    async def _serve(self, node: Node, hosting: Hosting, code: RunningCode) -> None:
        """Serve the links. Only this user can open one, so its calls need no token."""
        text = config_text(self._wishes)

        def runs_with(wishes: NodeWishes) -> bool:
            with suppress(OSError, UnicodeDecodeError):
                return wishes == self._wishes and config_text(wishes) == text
            return False

        await hosting.listening.wait()
        ingress = ingress_api(node, Gate("ingress", node.clock, node.ports.meters))
        self._links.serve(Serving(node, code, ingress, runs_with))

    async def _stop_when_unused(self, node: Node) -> None:
        count, stop = self._links.count, self._stop
        while stop.value is None:
            seen = revisions(count, stop)
            await wait_at_most(LINGER_S, first_change(*seen))
            if not count.value and seen == revisions(count, stop):
                stop.set("the application has ended")
        self._links.refuse(None)
        node.tasks.request_shutdown(stop.value)


def _check_ports(config: EmbeddedConfig) -> None:
    for name, address in config.addresses.items():
        try:
            address.check_free()
        except AddressUnusable as error:
            raise StartError(
                f"{error}; stop what uses it, or change {PORT_ARGUMENTS[name]}="
            ) from None


async def _refuse_cluster(node: Node) -> None:
    """Other nodes could not reach this one. Raises BootError."""
    nodes = await node.cache.nodes.until(lambda nodes: len(list(nodes.all_nodes())) > 1)
    names = ", ".join(sorted(each.name for each in nodes.all_nodes()))
    raise BootError(
        f"{node.options.base_dir} has grown into a cluster ({names}): run it with restate-node, "
        "and serve the application over HTTP"
    )
