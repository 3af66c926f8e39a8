"""The Django site of `examples/`, deployed again and again under load."""

from __future__ import annotations

import asyncio
import os
import signal
from asyncio.subprocess import Process
from collections import Counter
from contextlib import AsyncExitStack

import pytest

import restate_node
from restate_node.embedding import EmbeddedNode
from tests.embedding.club_site import WITHIN_S, Club, ended
from tests.embedding.embedded_nodes import fetch
from tests.ports import HOST, free_ports
from tests.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.slow]

DEPLOYS, WORKERS, CLIENTS = 20, 2, 3
PAUSE_S = 0.1
"""Between the calls of a client. A step lasts longer, so each deploy meets running steps."""


class Deploys:
    """gunicorn with its clients. Each release is a number, from 0."""

    server: Process

    def __init__(self, club: Club, node: EmbeddedNode, servers: AsyncExitStack) -> None:
        self.club, self.node, self.servers = club, node, servers
        self.directory, self.port = club.home / "release-0", 0
        self.newest = 0
        """The newest release that has had an attempt."""
        self.calls: dict[str, int] = {}
        """Each with `newest` from before its request."""
        self.cut_by_kill: set[str] = set()
        self.is_over = False

    async def keep_calling(self) -> None:
        while not self.is_over:
            self.calls[email := f"m{len(self.calls)}@example.com"] = self.newest
            await until(lambda at=f"/members/{email}": fetch(self.port, "PUT", at), WITHIN_S)
            await asyncio.sleep(PAUSE_S)

    async def start(self, release: int) -> None:
        (port,) = free_ports(1)
        self.directory = self.club.install(release) if release else self.directory
        command = "-m", "gunicorn", f"--bind={HOST}:{port}", f"--workers={WORKERS}", "club.wsgi"
        served = self.club.served(self.directory, *command)
        self.server = await self.servers.enter_async_context(served)
        await self.started(release, 1)
        self.port = port

    async def started(self, release: int, count: int) -> list[int]:
        """The workers of the release, once there have been so many."""

        def workers() -> list[int]:
            return [one.pid for one in self.club.events("started") if one.release == release]

        await until(lambda: len(workers()) >= count, WITHIN_S)
        return workers()

    async def has_attempts(self, release: int) -> None:
        await until(lambda: release in {e.release for e in self.club.events("attempt")}, WITHIN_S)
        self.newest = release

    async def signal_group(self, release: int, *, overlaps: bool) -> None:
        """Signal the old release and the node: after the new one has started beside them and an
        old worker was replaced, or just before it starts.
        """
        old = self.server
        if overlaps:
            await self.start(release)
            await self.has_attempts(release)
            os.kill((await self.started(release - 1, WORKERS))[0], signal.SIGTERM)
            await self.started(release - 1, WORKERS + 1)
        os.kill(self.node.pid, signal.SIGTERM)
        os.killpg(old.pid, signal.SIGTERM)
        if not overlaps:
            await self.start(release)
        assert await ended(old) == 0

    def reload(self, release: int) -> None:
        self.club.install(release, self.directory)
        self.server.send_signal(signal.SIGHUP)

    async def kill(self, release: int, *, with_node: bool) -> None:
        """Kill the old release at the moment when the new one takes over."""
        old = self.server
        await self.start(release)
        done = self.club.welcomed()
        os.killpg(old.pid, signal.SIGKILL)
        if with_node:
            os.kill(self.node.pid, signal.SIGKILL)
        await ended(old)
        self.cut_by_kill |= (cut := self.calls.keys() - done)

        async def has_recovered() -> bool:  # The site's schedule would take up to a minute.
            await self.node.request("POST", "/Outbox/sweep")
            return self.club.welcomed() >= cut

        await until(has_recovered, WITHIN_S)

    async def deploy_all(self) -> None:
        for release in range(1, DEPLOYS + 1):
            await self.started(release - 1, WORKERS)
            await self.has_attempts(release - 1)
            goal = len(self.calls) + 2 * CLIENTS
            await until(lambda goal=goal: len(self.calls) >= goal, WITHIN_S)
            if release % 3 == 1:
                await self.signal_group(release, overlaps=release % 2 == 1)
            elif release % 3 == 2:
                self.reload(release)
            else:
                await self.kill(release, with_node=release % 2 == 0)
        await self.has_attempts(DEPLOYS)
        self.is_over = True


async def test_twenty_deploys_under_load(club: Club) -> None:
    """Goal: no call is lost or doubled, only a kill repeats a step, and replaced code gets no
    attempt. How: deploy by turns with SIGTERM to group and node, with SIGHUP and with SIGKILL.
    """
    async with AsyncExitStack() as servers:
        node = await servers.enter_async_context(restate_node.embedded(None, club.data))
        deploys = Deploys(club, node, servers)
        await deploys.start(0)
        async with asyncio.TaskGroup() as group:
            for _ in range(CLIENTS):
                group.create_task(deploys.keep_calling())
            await deploys.deploy_all()
        await club.is_welcomed(*deploys.calls)
        await asyncio.wait_for(node.idle(), WITHIN_S)
        query = "select count(*) as n from sys_invocation where target_handler_name = 'welcome'"
        (row,) = (await node.admin("POST", "/query", {"query": query}))["rows"]
    assert row["n"] == len(deploys.calls)
    runs = Counter(step.email for step in club.events("step"))
    assert runs.keys() == deploys.calls.keys()
    assert {email for email, count in runs.items() if count > 1} <= deploys.cut_by_kill
    assert [one for one in club.events("attempt") if one.release < deploys.calls[one.email]] == []
    assert "older code runs again" not in club.printed()
