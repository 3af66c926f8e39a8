"""One run of `restate-node dev`.

    start the node ─▶ start the service ─▶ register it ─▶ check and retry calls
                              ▲                                       │
                              └──────── stop it ◀──── a save ◀────────┘

A save interrupts any of these steps. A service that ends stays down until the next save.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Final

from restate_node.installation import Extra
from restate_node.runtime.task_center import task_group
from restate_node.tools.dev.admin_client import AdminApiError, AdminClient, Json
from restate_node.tools.dev.call_feed import CallFeed
from restate_node.tools.dev.console import DevError, say, terminal_restored
from restate_node.tools.dev.curl_examples import curl_lines
from restate_node.tools.dev.directory import CHECK_LOG, LOG, LockedDirectory
from restate_node.tools.dev.file_watcher import FileWatcher, forget_compiled
from restate_node.tools.dev.node_setup import NodeSetup
from restate_node.tools.dev.process_group import process_group
from restate_node.tools.dev.services import Service
from restate_node.tools.dev.stderr_filter import StderrFilter
from restate_node.types.execution.invocation_filters import Status
from restate_node.types.texts.plurals import counted

POLL_S: Final = 0.05
SILENT_S_MAX: Final = 10.0
"""After this time, the user learns what the session waits for."""


@dataclass(slots=True)
class Session:
    """Runs the node and the service, and restarts the service at each save."""

    directory: LockedDirectory
    node: NodeSetup
    admin: AdminClient
    service: Service
    watcher: FileWatcher
    _curl_lines: list[str] = field(default_factory=list[str], init=False)

    async def run(self) -> None:
        """Run until cancelled. Raises a group with a DevError."""
        feed = CallFeed(self.admin, time.time_ns() // 1_000_000)
        async with process_group(self.node.program) as exit_code, task_group() as tasks:
            tasks.create_task(self.watcher.watch())
            tasks.create_task(self._restart_at_each_save())
            tasks.create_task(self._follow(feed))
            code = await exit_code()
            raise DevError(
                f"the node has ended with code {code}; "
                f"{self.directory.path / LOG} ends with: {self.directory.last_log_line()}"
            )

    async def _follow(self, feed: CallFeed) -> None:
        if (reason := Extra.SQL.why_missing("a line for each call")) is not None:
            say(reason)
            return
        await self._wait_for_node()
        await feed.follow()

    async def _wait_for_node(self) -> None:
        while True:
            try:
                if await self.admin.cluster_name() == self.directory.cluster_name:
                    return
            except AdminApiError as failed:
                if failed.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
                    raise DevError(
                        "the admin API asks for a token: remove [auth] from the options"
                    ) from None
            await asyncio.sleep(POLL_S)

    async def _restart_at_each_save(self) -> None:
        while True:
            async with task_group() as tasks:
                serving = tasks.create_task(self._serve())
                paths = await self.watcher.next()
                more = f" and {counted(len(paths) - 1, 'other file')}" if paths[1:] else ""
                say(f"saved {paths[0]}{more}: restarting the service")
                serving.cancel()
            forget_compiled(paths)

    async def _serve(self) -> None:
        errors, program = StderrFilter(self.directory.path / CHECK_LOG), self.service.program
        if self.service.logs_checks:
            program = replace(program, errors=errors.descriptor)
        with terminal_restored(), errors.passing():
            async with process_group(program) as exit_code, task_group() as tasks:
                introducing = tasks.create_task(self._introduce(errors))
                code = await exit_code()
                introducing.cancel()
            errors.release(shows=True)  # It may have ended during the check.
        say(f"the service has ended with code {code}: save a file to start it again")

    async def _introduce(self, errors: StderrFilter) -> None:
        """Wait for the service, register its new code, and pause or retry open invocations."""
        hint = f"waiting for the service to answer at {self.service.uri}"
        hinting = asyncio.get_running_loop().call_later(SILENT_S_MAX, say, hint)
        try:
            await self.service.wait_until_it_answers()
        finally:
            hinting.cancel()
        await self._wait_for_node()
        try:
            deployment = await self.admin.register(self.service.uri)
            await self._pause_misfits(deployment["id"], errors)
            retried = await self._retry(deployment["id"])
        except AdminApiError as failed:
            say(f"cannot register the service: {failed}; save a file to try again")
        else:
            self._announce(deployment["services"], retried)

    async def _pause_misfits(self, deployment: str, errors: StderrFilter) -> None:
        """Pause the open invocations that the new code no longer fits, and say which."""
        errors.hold()
        try:
            answer = await self.admin.request("POST", f"/deployments/{deployment}/pause-misfits")
        except AdminApiError as failed:
            errors.release(shows=True)
            say(f"open calls were not checked against the new code: {failed}")
        else:
            errors.release()
            say(*answer["lines"])

    async def _retry(self, deployment: str) -> int:
        """Start the next attempt of each failing invocation now, unless it was paused on purpose
        or belongs to another deployment. Returns their number.
        """
        failing = {
            row.id: None
            for status in (Status.RETRYING, Status.PAUSED)
            for row in await self.admin.invocations(status)
            if row.last_failure is not None and row.last_operation != "pause"
            if (row.last_attempt_deployment_id or row.pinned_deployment_id) in (None, deployment)
        }
        await self.admin.act("resume", [*failing])
        return len(failing)

    def _announce(self, services: list[Json], retried: int) -> None:
        """Print the ready line, and a `curl` command for each new or changed handler."""
        before, self._curl_lines = self._curl_lines, [*curl_lines(self.node.ingress_url, services)]
        handlers = counted(sum(len(service["handlers"]) for service in services), "handler")
        resuming = f", resuming {counted(retried, 'call')}" if retried else ""
        new = [f"  {line}" for line in self._curl_lines if line not in before]
        say(f"ready: {handlers}{resuming}", *new)
