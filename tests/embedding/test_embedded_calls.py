"""An application with its embedded node, in the process of the test."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from datetime import timedelta
from pathlib import Path

import psutil
import pytest
import restate

import restate_node
from restate_node.embedding import EmbeddingError
from tests.embedding import tally_app as handlers
from tests.embedding.embedded_nodes import END_S_MAX
from tests.embedding.tally_app import gates, new_app
from tests.waiting import until

pytestmark = pytest.mark.process


async def test_calls_work_without_a_port(directory: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Goal: the plain case. How: calls of each kind, a large one, a failure and a script's wait,
    on a node that has no TCP socket. A second block joins it, and a closed one refuses calls.
    """
    caplog.set_level(logging.WARNING)
    async with restate_node.embedded(new_app(), directory, config={"colour": 1}) as node:
        client, large = node.client, "x" * 3_000_000
        assert await client.service_call(handlers.say, large) == large
        with pytest.raises(restate.HttpError) as caught:
            await client.service_call(handlers.say, "no")
        assert caught.value.status_code == 422 and "not that" in str(caught.value.body)
        for _ in range(2):
            assert await client.object_call(handlers.add, "a/b", "x", idempotency_key="k") == 1
        await client.service_send(handlers.relay, "late", send_delay=timedelta(milliseconds=50))
        await node.idle()
        assert await client.object_call(handlers.items, "late", None) == ["late"]
        await client.workflow_send(handlers.run, "ü/🔑", "item")
        await client.workflow_call(handlers.decide, "ü/🔑", "yes")
        assert await node.request("GET", "/restate/workflow/Approval/ü%2F🔑/attach") == "yes"
        listed = await node.admin("GET", "/invocations?key=ü%2F🔑&handler=run")
        assert len(listed["invocations"]) == 1
        assert psutil.Process(node.pid).net_connections("inet") == []
        assert (directory / "embedded").stat().st_mode & 0o777 == 0o700
        async with restate_node.embedded(new_app(), directory) as second:
            assert second.pid == node.pid
    assert "unknown configuration key 'colour'" in caplog.text
    with pytest.raises(EmbeddingError, match="the node is closed"):
        await client.service_call(handlers.say, "late")


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM], ids=str)
async def test_open_calls_outlast_the_node(directory: Path, number: int) -> None:
    """Goal: no second execution. How: end the node under a waiting workflow call, and under a
    call whose handler keeps no outcome. Both get their results, and each has counted once.
    """
    gates.pop("killed", None)
    async with restate_node.embedded(new_app(), directory) as node, asyncio.TaskGroup() as group:
        client, first_pid = node.client, node.pid
        call = group.create_task(client.service_call(handlers.gated, "killed"))
        workflow = group.create_task(client.workflow_call(handlers.run, "w", "item"))
        await until(lambda: "killed" in gates)
        await until(lambda: client.object_call(handlers.items, "w", None))
        os.kill(first_pid, number)
        os.kill(first_pid, signal.SIGINT)  # After one signal, it would wait for the application.
        await until(lambda: node.pid != first_pid, END_S_MAX)
        gates["killed"].set()
        await client.workflow_call(handlers.decide, "w", "yes")
        assert (await call, await workflow) == (1, "yes")
        assert await client.object_call(handlers.items, "killed", None) == ["killed"]
        assert await client.object_call(handlers.items, "w", None) == ["item"]
        with pytest.raises(restate.HttpError, match="409"):
            await client.workflow_call(handlers.run, "w", "item")


@pytest.mark.slow
async def test_leaving_uses_no_retries(directory: Path) -> None:
    """Goal: neither an orderly end nor an absence is a failed attempt. How: a handler with one
    attempt is in a step while its process leaves, and goes on in the next block.
    """
    async with restate_node.embedded(new_app(), directory) as node:
        sent = await node.client.service_send(handlers.once, "leaving")
        await until(lambda: "leaving" in gates)
        asyncio.get_running_loop().call_soon(gates["leaving"].set)
    async with restate_node.embedded(new_app(), directory) as node:
        path = f"/restate/invocation/{sent.invocation_id}/attach"
        assert await node.request("GET", path) == "leaving"
