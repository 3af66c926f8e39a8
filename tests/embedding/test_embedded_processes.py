"""What a process says that it is: a caller, a script with fewer services, or a version."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import restate
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import restate_node
from restate_node.embedding import EmbeddingError
from tests.embedding import tally_app as handlers
from tests.embedding.embedded_nodes import end_node, node_has_ended, output_of
from tests.embedding.tally_app import new_app
from tests.ports import free_ports
from tests.waiting import until

pytestmark = pytest.mark.process

awakeables: list[str] = []


def release(name: str) -> Any:
    prices = restate.Service("Prices")

    @prices.handler()
    async def quote(ctx: restate.Context) -> str:
        return name

    @prices.handler()
    async def traced(ctx: restate.Context) -> int:
        return trace.get_current_span().get_span_context().trace_id

    @prices.handler()
    async def awaited(ctx: restate.Context) -> str:
        awakeable, answer = ctx.awakeable()
        awakeables.append(awakeable)
        await answer
        return name

    return restate.app([prices])


async def test_versions_and_callers(directory: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Goal: only the newest version runs, and an older one only alone. How: a caller stays,
    while two versions come and go, the second during an attempt. The caller also reads metrics, and
    passes its trace on.
    """

    def open_(version: str) -> Any:
        return restate_node.embedded(release(version), directory, version=version)

    async with open_("blue"), restate_node.embedded(None, directory) as caller:

        async def quotes() -> set[str]:
            return {await caller.request("POST", "/Prices/quote") for _ in range(4)}

        awakeables.clear()
        running = asyncio.create_task(caller.request("POST", "/Prices/awaited"))
        await until(lambda: awakeables)
        async with open_("green"), open_("blue"):
            assert await quotes() == {"green"}
            await caller.request("POST", f"/restate/awakeables/{awakeables[0]}/resolve", 1)
            assert await running == "green"
        assert "a process with older code gets no attempts" in caplog.text
        async with open_("blue"):
            assert await quotes() == {"blue"}
            with TracerProvider().get_tracer("test").start_as_current_span("request") as span:
                found = await caller.request("POST", "/Prices/traced")
            assert found == span.get_span_context().trace_id
        assert "older code runs again version=blue instead_of=green" in caplog.text
        assert "restate_ingress_requests_total" in await caller.metrics()


@pytest.mark.slow
async def test_a_script_takes_no_service_away(directory: Path) -> None:
    """Goal: each process serves what it has. How: a second block with one of five services,
    which also makes a schedule from the function of a handler.
    """
    async with restate_node.embedded(new_app(), directory) as site:
        async with restate_node.embedded(restate.app([handlers.echo]), directory) as script:
            for count in (1, 2, 3):
                assert await script.client.object_call(handlers.add, "k", "x") == count
            await script.schedule("s", handlers.add, key="a/b", arg="x", every=timedelta(days=1))
        assert (await site.admin("GET", "/schedules/s"))["target"] == "Tally/a/b/add"
        assert (await site.admin("GET", "/services/Tally"))["revision"] == 1


@pytest.mark.slow
def test_a_second_start_replaces_the_handlers(directory: Path) -> None:
    """Goal: as when a notebook's cell runs again. How: the first node can still call."""
    first = restate_node.embedded(release("old"), directory).start()
    second = restate_node.embedded(release("new"), directory).start()
    try:
        assert {node.request("POST", "/Prices/quote") for node in (first, second) * 3} == {"new"}
    finally:
        first.close()
        second.close()


@pytest.mark.slow
async def test_a_caller_starts_the_node_of_the_last_run(directory: Path, tmp_path: Path) -> None:
    """Goal: it keeps the options, and frees its port for the next test at once. How: a page."""
    (page,) = free_ports(1)
    with pytest.raises(EmbeddingError, match="only calls has no options"):
        restate_node.embedded(None, directory, page=page)
    for each in (tmp_path / "other", directory):
        async with restate_node.embedded(new_app(), each, page=page):
            pass
    await node_has_ended(directory)
    async with restate_node.embedded(None, directory) as caller:
        _, writer = await asyncio.open_connection("127.0.0.1", page)
        writer.close()
        await caller.client.object_send(handlers.add, "k", "early")
        async with restate_node.embedded(new_app(), directory) as node:
            await node.idle()
            assert await caller.client.object_call(handlers.items, "k", None) == ["early"]


@pytest.mark.slow
async def test_restatectl_explains_a_comma_in_the_path(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    """Goal: its advice works. How: follow it. The path is short, so the socket is no link."""
    directory, ctl = tmp_path_factory.mktemp("a") / "b,c", ("-m", "restate_node.tools.ctl")
    try:
        async with restate_node.embedded(new_app(), directory):
            code, printed = await output_of(*ctl, "--data-dir", directory, "status")
            advice = re.search(r"comma.* run it in (\S+) with --address (\S+)", printed)
            assert code != 0 and advice, printed
            command = sys.executable, *ctl, "--address", advice[2], "status"
            status = await asyncio.create_subprocess_exec(*command, cwd=advice[1])
            assert await status.wait() == 0
    finally:
        await end_node(directory)


@pytest.mark.slow
async def test_a_copy_on_a_volume_is_a_node_of_its_own(tmp_path: Path) -> None:
    """Goal: even if its path is too long for a socket, and a group may write to it. How: copy a
    running directory with its symbolic links, and change the modes as a kubelet does.
    """
    original, copy = (tmp_path / ("long name " * 12) / name for name in ("original", "copy"))
    try:
        async with restate_node.embedded(new_app(), original) as first:
            await first.client.object_call(handlers.add, "k", "first")
            shutil.copytree(original, copy, symlinks=True)
            for path in (copy, *copy.rglob("*")):
                if not path.is_symlink():
                    path.chmod(path.stat().st_mode | 0o2770)
            code, printed = await output_of(
                "-m", "restate_node.tools.ctl", "--data-dir", copy, "status"
            )
            assert code != 0 and "no node of this user runs" in printed
            async with restate_node.embedded(new_app(), copy) as second:
                assert await second.client.object_call(handlers.add, "k", "second") == 2
            async with restate_node.embedded(None, original) as again:
                assert await again.client.object_call(handlers.items, "k", None) == ["first"]
        if os.geteuid() == 0:
            (copy / "embedded").chmod(0o770)
            os.chown(copy / "embedded" / "node.log", 4711, 0)
            with pytest.raises(EmbeddingError, match="belongs to another user"):
                await restate_node.embedded(None, copy).__aenter__()
    finally:
        await end_node(original)
        await end_node(copy)
