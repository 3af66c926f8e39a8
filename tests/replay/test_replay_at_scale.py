"""A check of many open invocations. The variable OPEN_INVOCATIONS sets their number:

OPEN_INVOCATIONS=100000 pytest -s -n0 -m slow tests/replay/test_replay_at_scale.py
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from datetime import timedelta
from pathlib import Path
from threading import Event
from time import monotonic

import pytest
import restate

from tests.process.node_processes import NodeProcess, eventually, guarded
from tests.process.sdk_services import serve_here
from tests.web_ui import shop
from tests.web_ui.shop import WITHIN_S, call

COUNT = int(os.environ.get("OPEN_INVOCATIONS", "2000"))
BATCH = 500
GROWTH_MIB_MAX = 100
"""For any number of invocations. It includes what the check brings into the caches of stores."""
CALL_PAUSE_S = 0.05

approvals = restate.Service("Approvals", inactivity_timeout=timedelta(milliseconds=1))


@approvals.handler()
async def wait(ctx: restate.Context) -> None:
    await ctx.run_typed("prepare", lambda: "x" * 1000)
    await ctx.awakeable()[1]


@approvals.handler()
async def start(ctx: restate.Context, count: int) -> int:
    for _ in range(count):
        ctx.service_send(wait, None)
    return count


def memory_mib(node: NodeProcess) -> float:
    status = Path(f"/proc/{node.running.pid}/status").read_text("utf-8")
    return int(re.findall(r"RssAnon:\s+(\d+)", status)[0]) / 1024


def open_invocations(node: NodeProcess) -> None:
    def have_begun(count: int) -> bool:
        [use] = node.ctl_json("deployments", "list")["deployments"]
        return use["pinned"] >= count and not use["waiting"]

    for made in range(0, COUNT, BATCH):
        call(node, "Approvals/start", min(BATCH, COUNT - made))
    eventually(lambda: have_begun(COUNT), WITHIN_S + COUNT / 20, "all have begun", [node])


@pytest.mark.process
@pytest.mark.slow
def test_many_are_checked_while_calls_go_on(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: memory is bounded, and calls are answered. How: measure during the check."""
    caplog.set_level("CRITICAL", "restate")  # Otherwise pytest keeps a traceback for each fence.
    with shop.cluster(tmp_path, 1) as [node]:
        address = shop.register(node, serve_here(approvals, shop.greeter))
        open_invocations(node)
        command = ["restatectl", "-s", node.address, "deployments", "check", address, "--json"]
        memory, calls_s, begun = [memory_mib(node)], [], monotonic()
        with (tmp_path / "check.json").open("w+b") as output:
            checking = subprocess.Popen(guarded([*command, "--skip", "Greeter"]), stdout=output)
            while checking.poll() is None:
                called = monotonic()
                assert call(node, "Greeter/greet", "Ada") == "Hello Ada"
                calls_s.append(monotonic() - called)
                memory.append(memory_mib(node))
                Event().wait(CALL_PAUSE_S)
            output.seek(0)
            found = json.load(output)
    growth_mib, rate = max(memory) - memory[0], COUNT / (monotonic() - begun)
    slowest = f"the slowest of {len(calls_s)} calls took {max(calls_s):.3f} s"
    print(f"{COUNT} checked, {rate:.0f} a second; memory grew by {growth_mib:.0f} MiB; {slowest}")
    assert (found["fit"], found["misfits"]) == (COUNT, [])
    assert growth_mib < GROWTH_MIB_MAX
