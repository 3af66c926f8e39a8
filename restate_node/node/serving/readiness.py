"""Tells the service manager when the node is ready, and when it stops."""

from __future__ import annotations

from restate_node.runtime.real.host.systemd import SystemdNotifier
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.watch import Watch


def report_readiness(
    manager: SystemdNotifier, tasks: TaskCenter, obstacle: Watch[str | None]
) -> None:
    """Report start and stop to the service manager. `obstacle` is None once the node is ready."""

    async def report_start() -> None:
        manager.notify("STATUS=Joining the cluster")
        await obstacle.changed(obstacle.revision)
        while obstacle.value is not None:
            manager.notify(f"STATUS=Not ready: {' '.join(obstacle.value.split())}")
            await obstacle.changed(obstacle.revision)
        manager.notify("READY=1", "STATUS=Serving clients")

    async def report_stop() -> None:
        await tasks.shutdown_requested()
        manager.notify("STOPPING=1", "STATUS=Handing over")

    tasks.spawn(TaskKind.BOOT, "start notice", report_start())
    tasks.spawn(TaskKind.BACKGROUND, "stop notice", report_stop())
    if manager.watchdog_timeout_s:
        tasks.spawn(TaskKind.BACKGROUND, "service watchdog", manager.feed_watchdog())
