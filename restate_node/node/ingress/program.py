"""Runs an ingress process: with real ports, an HTTP server and signals.

The server does not listen. It gets its connections from the main process.
"""

from __future__ import annotations

import asyncio
import os
import signal
from dataclasses import dataclass
from random import Random

import structlog

from restate_node import __version__
from restate_node.node.ingress.child import ChildPorts, IngressProcess
from restate_node.node.ingress.server import ingress_server
from restate_node.node.log_setup import configure_log
from restate_node.node.process_setup import (
    open_data_plane,
    open_tracer,
    prepare_process,
    watch_process,
)
from restate_node.node.serving.port_security import PortSecurity
from restate_node.node.stop_times import StopTimes
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.http.server import PortSharing
from restate_node.runtime.real.loop import run
from restate_node.runtime.real.processes import PARENT_ADDRESS, Inheritance
from restate_node.runtime.real.sockets.certificates import CertificateError
from restate_node.runtime.tasks import TaskKind
from restate_node.runtime.terminal import print_any_text
from restate_node.types.options.node import NodeOptions

logger = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ChildSettings:
    """What the main process gives to all its ingress processes."""

    options: NodeOptions
    memory_bytes: int
    release: str = __version__


def main() -> int:
    """Serve until the main process says to stop. Returns the exit code."""
    inherited = Inheritance.receive()
    settings: ChildSettings = inherited.settings
    print_any_text()
    configure_log(settings.options)
    if settings.release != __version__:
        logger.error("another release was installed: restart the node", installed=__version__)
        return 1
    try:
        return run(_serve(inherited, settings.options, settings.memory_bytes))
    except CertificateError as error:
        logger.error("ingress process cannot start", reason=str(error))
        return 1


async def _serve(inherited: Inheritance, options: NodeOptions, memory_bytes: int) -> int:
    prepare_process(memory_bytes)
    security, tracer = PortSecurity(options), open_tracer(options)
    data_plane, rng = open_data_plane(options, security), Random(inherited.seed)
    ports = ChildPorts(RealClock(), data_plane, PARENT_ADDRESS, rng, memory_bytes, tracer)
    process = IngressProcess(options, ports)
    tasks, tls = process.tasks, security.clients_port("ingress")
    server = ingress_server(process.parts, None, tls=tls, sharing=PortSharing(inherited.requests))
    watch_process(tasks, process.parts.meters, process.live, security, memory_bytes, server.started)
    tasks.spawn(TaskKind.INGRESS, "ingress", server.run())
    await server.started.wait()
    tasks.spawn(TaskKind.CONTROL_PLANE, "main process", inherited.serve(data_plane, server.take))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, tasks.request_shutdown, "SIGTERM")
    logger.info("ingress process started", pid=os.getpid())
    cause = await tasks.shutdown_requested()
    await tasks.stop(timeout_s=StopTimes.of(options).processes_s)
    if tracer is not None:
        await tracer.close()
    if cause.error is not None:
        logger.error("ingress process failed", reason=cause.reason, exc_info=cause.error)
    return int(cause.error is not None)
