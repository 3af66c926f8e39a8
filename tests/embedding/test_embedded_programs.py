"""Whole programs with an embedded node: without asyncio, forked, blocked, signalled and killed."""

from __future__ import annotations

import asyncio
import os
import signal
from asyncio.subprocess import PIPE, Process
from pathlib import Path

import pytest

import restate_node
from tests.embedding import tally_app as handlers
from tests.embedding.embedded_nodes import END_S_MAX, node_has_ended, output_of, running
from tests.embedding.tally_app import gates, new_app
from tests.waiting import until

pytestmark = pytest.mark.process

SCRIPT = ("-m", "tests.embedding.tally_script")


async def expect(process: Process, *texts: str) -> None:
    """Read the output until a line has each text in turn."""
    assert process.stdout is not None
    async with asyncio.timeout(END_S_MAX):
        for text in texts:
            lines = []
            while text not in "".join(lines):
                lines.append((await process.stdout.readline()).decode())
                assert lines[-1], lines


async def test_a_plain_script_stays_light(directory: Path) -> None:
    """Goal: the blocking form works, loads no library of the server, and leaves signals, collector
    and logging as they were. Method: a script prints all that, and no warning.
    """
    code, printed = await output_of("-W", "error", *SCRIPT, "plain", directory)
    ours = ["embedding", "former_paths", "runtime", "types"]
    assert (code, printed.splitlines()) == (0, ["['plain']", "['restate_node']", str(ours), "True"])


@pytest.mark.slow
async def test_no_node_outlives_a_killed_application(directory: Path) -> None:
    """Goal: a fork gets its own link, and does not keep that of its parent open. Method: child and
    parent call; then only the parent is killed, and the node ends while another child lives.
    """
    async with running(*SCRIPT, "forking", directory) as process:
        await expect(process, "child 1", "parent 2")
        process.kill()
        await node_has_ended(directory)
    assert not (directory / "embedded" / "link.sock").exists()


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
async def test_signals_end_a_script_in_order(directory: Path, number: int) -> None:
    """Goal: the signal ends the script, but only after its step. Method: the handler has one
    attempt, so it completes in the next process only if the first has left in order.
    """
    async with running(*SCRIPT, "stepping", directory, stdin=PIPE) as process:
        await expect(process, "in a step")
        process.send_signal(number)
        await asyncio.wait_for(process.communicate(b"\n"), END_S_MAX)
        assert process.returncode == -number
    gates.setdefault("signalled", asyncio.Event()).set()
    async with restate_node.embedded(new_app(), directory) as node:
        await node.idle()
        assert await node.client.object_call(handlers.items, "signalled", None) == ["signalled"]


async def test_a_blocked_worker_holds_one_attempt(directory: Path) -> None:
    """Goal: the others go on. Method: calls beside a process whose loop is blocked. All but one are
    answered, and the last one after that process was killed.
    """
    async with restate_node.embedded(new_app(), directory) as node, asyncio.TaskGroup() as group:
        async with running(*SCRIPT, "blocked", directory) as process:
            await expect(process, "joined")
            calls: list[asyncio.Task[int]] = []
            for _ in range(6):
                calls.append(group.create_task(node.client.service_call(handlers.pid, None)))
                await until(lambda: sum(not call.done() for call in calls) <= 1)
            assert sum(not call.done() for call in calls) == 1
        assert set(await asyncio.gather(*calls)) == {os.getpid()}
