"""Tells the service manager when the node is ready, and when it stops."""

from __future__ import annotations

import asyncio

from restate_node.runtime.real.host.systemd import SystemdNotifier
from restate_node.runtime.tasks import TaskCenter, TaskKind


def report_readiness(manager: SystemdNotifier, tasks: TaskCenter, listening: asyncio.Event) -> None:
    """Report start and stop to the service manager. `listening` is set when the ports for clients
    accept connections.
    """

    async def report_start() -> None:
        manager.notify("STATUS=Joining the cluster")
        await listening.wait()
        manager.notify("READY=1", "STATUS=Serving clients")

    async def report_stop() -> None:
        await tasks.shutdown_requested()
        manager.notify("STOPPING=1", "STATUS=Handing over")

    tasks.spawn(TaskKind.BOOT, "readiness", report_start())
    tasks.spawn(TaskKind.BACKGROUND, "stop notice", report_stop())
    if manager.watchdog_timeout_s:
        tasks.spawn(TaskKind.BACKGROUND, "service watchdog", manager.feed_watchdog())
