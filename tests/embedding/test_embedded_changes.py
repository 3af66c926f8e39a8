"""The code of an application changes under its open invocations."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest
import restate

import restate_node
from restate_node.node.embedded.version_manager import read_code_file
from tests.embedding.embedded_nodes import END_S_MAX, output_of
from tests.process.node_processes import ctl
from tests.waiting import until
from tests.workers.test_rollouts import reports

pytestmark = [pytest.mark.process, pytest.mark.medium]

NAME = "changing_orders"
SOURCE = """
import asyncio, datetime, restate

steps, replaying, may_replay = [], asyncio.Event(), asyncio.Event()
orders = restate.Workflow("Order")

@orders.main()
async def run(ctx: restate.WorkflowContext) -> str:
    {first}
    await ctx.run_typed("reserve", lambda: steps.append("reserve"))
    ctx.set("waits", True)
    return await ctx.promise("decision").value()

@orders.handler()
async def waits(ctx: restate.WorkflowSharedContext) -> bool:
    return bool(await ctx.get("waits"))

@orders.handler()
async def decide(ctx: restate.WorkflowSharedContext) -> None:
    await ctx.promise("decision").resolve("yes")

app = restate.app([orders])
"""
NEW_STEP = "await ctx.sleep(datetime.timedelta(0))"


@pytest.fixture(autouse=True)
def _unloaded() -> Iterator[None]:
    yield
    sys.modules.pop(NAME, None)


def loaded(directory: Path, first: str = "pass") -> ModuleType:
    """The application, with this first line in its workflow. Its manifest is always the same."""
    path = directory.with_name(f"{NAME}.py")
    path.write_text(SOURCE.format(first=first))
    module = sys.modules[NAME] = ModuleType(NAME)
    module.__file__ = str(path)
    exec(path.read_text(), vars(module))
    return module


async def leave_an_order_waiting(directory: Path) -> str:
    """Returns its id."""
    code = loaded(directory)
    async with restate_node.embedded(code.app, directory) as node:
        sent = await node.client.workflow_send(code.run, "1", None)
        await until(lambda: node.client.workflow_call(code.waits, "1", None), END_S_MAX)
    return sent.invocation_id


@pytest.mark.slow
async def test_misfits_are_paused_until_the_change_is_undone(
    directory: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: a change names the order that it breaks, days before its approval. How: add an entry
    before the recorded ones, and take it out again. The order ends without a second reservation.
    """
    order = await leave_an_order_waiting(directory)
    async with restate_node.embedded(loaded(directory, NEW_STEP).app, directory) as node:
        await asyncio.wait_for(node.idle(), END_S_MAX)
        why = await asyncio.to_thread(
            ctl, ["--data-dir", str(directory), "why", "invocation", order]
        )
    assert "The changed code does not fit" in why.out, why
    (line,) = [line for line in caplog.messages if line.startswith("the code has changed")]
    assert "Order/run: paused 1 " in line
    assert f"restatectl --data-dir {directory} invocations kill {order}" in line

    code = loaded(directory)
    async with restate_node.embedded(code.app, directory) as node, asyncio.timeout(END_S_MAX):
        await node.client.workflow_call(code.decide, "1", None)
        assert await node.request("GET", f"/restate/invocation/{order}/attach") == "yes"
    assert code.steps == []
    assert "Traceback" not in caplog.text


@pytest.mark.slow
async def test_a_check_that_its_process_leaves_is_repeated(
    directory: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: a start does not wait for the check, and unchecked code does not count as checked.
    How: the first process with new code leaves during a replay, and the next one has that code.
    """
    await leave_an_order_waiting(directory)
    first = f"replaying.set(); await may_replay.wait(); {NEW_STEP}"
    code = loaded(directory, first)
    async with restate_node.embedded(code.app, directory):
        await asyncio.wait_for(code.replaying.wait(), END_S_MAX)
    assert "paused" not in caplog.text

    code = loaded(directory, first)
    code.may_replay.set()
    async with restate_node.embedded(code.app, directory) as node:
        await asyncio.wait_for(node.idle(), END_S_MAX)
    assert "Order/run: paused 1 " in caplog.text


@pytest.mark.slow
async def test_a_release_unblocks_a_schedule(directory: Path) -> None:
    """Goal: as with workers. How: the second version fixes the step of its paused run."""
    events: list[str] = []
    for version in ("buggy", "fixed"):
        with_version = restate_node.embedded(
            reports(version, "write", events), directory, version=version
        )
        async with with_version as node:
            await node.schedule("nightly", "Reports/nightly", every="1s")
            if version == "buggy":
                await until(lambda: node.invocations(status="paused"), END_S_MAX)
            else:
                await until(lambda: len(events) > 1, END_S_MAX)
                assert not await node.invocations(status="paused")


@pytest.mark.slow
@pytest.mark.parametrize(("first", "is_release"), [("pass", False), (NEW_STEP, True)])
async def test_a_new_script_replaces_no_process(
    directory: Path, first: str, is_release: bool
) -> None:
    """Goal: unless the handlers have changed, too. How: write and run one beside the program."""
    code = loaded(directory)
    async with restate_node.embedded(code.app, directory) as node:
        before = await node.admin("GET", "/deployments")
        directory.with_name(f"{NAME}.py").write_text(SOURCE.format(first=first))
        script = directory.with_name("backfill.py")
        script.write_text(
            f"import sys, restate_node, {NAME}\n"
            f"restate_node.embedded({NAME}.app, sys.argv[1]).start()"
        )
        assert (await output_of(script, directory))[0] == 0
        assert (await node.admin("GET", "/deployments") != before) == is_release
        if not is_release:
            await asyncio.wait_for(node.client.workflow_call(code.waits, "1", None), END_S_MAX)


def answering(answer: str, *targets: str) -> object:
    """An application whose handlers, such as `Shop/who`, all return this."""
    services = []
    for target in targets:
        name, handler = target.split("/")
        services.append(restate.Service(name))

        @services[-1].handler(handler)
        async def handle(ctx: restate.Context) -> str:
            return answer

    return restate.app(services)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("former", "version", "targets", "expected"),
    [
        (None, "2", ["Shop/who"], "new"),
        ("1", None, ["Shop/who"], "old"),
        ("1", "2", ["Shop/who", "Mail/send"], "new"),
        ("1", "1", ["Shop/who", "Mail/renamed"], "new"),
    ],
    ids=["drops a service", "a script lacks a service", "other name", "other handlers"],
)
async def test_what_counts_as_a_release(
    directory: Path, former: str | None, version: str | None, targets: list[str], expected: str
) -> None:
    """Goal: a new name or changed handlers, but no script that lacks a service. How: a second
    process beside the first.
    """
    old = answering("old", "Shop/who", "Mail/send")
    async with (
        restate_node.embedded(old, directory, version=former) as node,
        restate_node.embedded(answering("new", *targets), directory, version=version),
    ):
        answers = await asyncio.gather(*(node.request("POST", "/Shop/who") for _ in range(8)))
    assert set(answers) == {expected}


def test_the_order_of_versions_from_0_5_0_stays() -> None:
    """Goal: an old worker takes nothing over after the upgrade. How: the file after a rollback."""
    labels = (("blue", 3), (None, 0), ("green", 2))
    versions = [{"code": {"label": label}, "current_at": at} for label, at in labels]
    history = read_code_file(json.dumps({"history": {"versions": versions}}).encode()).history
    assert (history.order, history.current) == (("blue", "green"), "blue")
    assert read_code_file(b"{").history.order == ()
