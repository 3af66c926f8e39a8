"""`restatectl nodes retire`: moves everything off nodes, and removes them.

    RetireNode as a dry run ─▶ question ─▶ RetireNode again and again ─▶ no step is left

An admin node takes the steps (`protocol.controller.retirement`); this command calls it and shows
the progress. The node repeats all checks in each call, so it also notices a change that another
command has made beside the previous step. The error then names the commands that keep the node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Final

import typer

from restate_node.tools.ctl.arguments import DryRun
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.edits.compare_and_swap import NODES, provisioned, read
from restate_node.tools.ctl.edits.node_removal import check_unused
from restate_node.tools.ctl.edits.node_states import undo_commands
from restate_node.tools.ctl.edits.replication_check import commands_text
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.node_lists import known_nodes, resolve_nodes
from restate_node.tools.ctl.output.progress import ProgressBar, bar_line
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.types.ids import PlainNodeId, nodes_text, plain_text
from restate_node.types.nodes import Node
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import RetirementStep, RetireNodeRequest, RetireNodeResponse

app = part()

POLL_AGAIN_S: Final = 0.3
TROUBLE_S_MAX: Final = 30.0
"""How long calls may fail or be refused after the start, for example during an election."""
CONTINUE: Final = "Repeat the command to continue the retirement"
STEPS: Final = {
    "drain": "Give it no new partitions and records",
    "leaders": "Move its leaders ({})",
    "replicas": "Move its replicas ({})",
    "open-segments": "Continue its logs on other nodes ({})",
    "release": "Set its log server to gone",
    "old-segments": "Copy its segments to other log servers ({})",
    "vote": "Remove it from the metadata cluster",
    "running-steps": "Wait for the calls whose steps still run on it ({})",
    "removal": "Remove it from the cluster",
}


class RetirementRefused(CtlError):
    """The admin nodes refuse the next step of a retirement."""


@command(app, "retire")
async def retire(
    session: Session,
    nodes: Annotated[
        list[str], typer.Argument(metavar="NODE...", help="The nodes: 3, N3, or a name.")
    ],
    dry_run: DryRun = False,
    timeout: Annotated[
        int, typer.Option(**bounds(1), metavar="SECONDS", help="How long to wait for all steps.")
    ] = 3600,
) -> Report:
    """Move leaders, replicas, records and the metadata vote off a node, then remove it.

    The node may be running or gone. The command changes nothing if too few living nodes would
    remain. You can interrupt it and run it again. A running node stops when it has been removed,
    so the command first waits for the steps that still run on it, up to the timeout.
    The first member of a host retires with all its further members. Several nodes retire together,
    so that nothing moves from one of them to another.

    Examples:
      restatectl nodes retire N1 --dry-run
      restatectl nodes retire restate-4
      restatectl nodes retire N3 N6 N9

    JSON:
      {"node", "outcome", "steps": [{"name", "count"}], "warnings": […]}; outcome is retired,
       already-removed or dry-run
    """
    configuration = await session.cluster.nodes_configuration()
    numbers = resolve_nodes(nodes, configuration)
    found = known_nodes([n for n in numbers if not configuration.is_tombstone(n)], configuration)
    numbers = [node.id for node in found] or numbers
    name, has = ", ".join(map(plain_text, numbers)), "has" if len(numbers) == 1 else "have"
    plan = await _ask(session, numbers, dry_run=True)
    if plan.HasField("refusal"):
        raise CtlError(f"{plan.refusal}. Nothing was changed")
    if not plan.steps:
        return _report(name, "already-removed", plan, f"{name} {has} been removed already")
    members = [one for node in found for one in configuration.further_members(node)]
    further = [one.id for one in members]
    its = "its" if len(numbers) == 1 else "their"
    also = f", with {its} further members {nodes_text(further)}," if further else ""
    lines = (
        f"Retiring {name}{also} takes these steps:",
        *(f"  {_step_text(step)}" for step in plan.steps),
        *(f"Warning: {warning}" for warning in plan.warnings),
    )
    if dry_run:
        return _report(name, "dry-run", plan, *lines, "Dry run: nothing was changed.")
    session.show(*lines)
    session.require(f"Retire {name} permanently?")
    bar, deadline = ProgressBar(), _now() + timeout
    try:
        await _to_its_end(session, numbers, deadline, bar)
    except RetirementRefused as refused:
        raise CtlError(f"{refused}. {await _next_steps(session, [*found, *members])}") from None
    finally:
        bar.clear()
    await check_unused(session, [*found, *members])
    return _report(name, "retired", plan, f"✅ {name} {has} been retired")


async def _to_its_end(
    session: Session, nodes: Sequence[PlainNodeId], deadline: float, bar: ProgressBar
) -> None:
    totals: dict[str, int] = {}
    waits = True
    while steps := (await _ask_with_retries(session, nodes, waits_for_steps=waits)).steps:
        step = steps[0]
        if step.name not in totals:
            bar.clear()
            session.show(f"{_step_text(step)} …")
        total = totals[step.name] = max(step.count, totals.get(step.name, 0))
        bar.draw(bar_line(" ", total - step.count, total))
        if _now() > deadline and step.name == "running-steps":
            bar.clear()
            session.show(f"The timeout has passed, so these steps may run again ({step.count}).")
            waits, deadline = False, _now() + TROUBLE_S_MAX
        elif _now() > deadline:
            raise CtlError(
                f"N{nodes[0]} has not retired yet, and waits at: {_step_text(step)}. `restatectl "
                "status` and `restatectl why` show the cause; repeat the command to continue"
            )
        await asyncio.sleep(POLL_AGAIN_S)


async def _ask_with_retries(
    session: Session, nodes: Sequence[PlainNodeId], *, waits_for_steps: bool
) -> RetireNodeResponse:
    deadline = _now() + TROUBLE_S_MAX
    while True:
        try:
            answer = await _ask(session, nodes, dry_run=False, waits_for_steps=waits_for_steps)
            if not answer.HasField("refusal"):
                return answer
            trouble: CtlError = RetirementRefused(answer.refusal)
        except CtlError as error:
            trouble = CtlError(f"{error}. {CONTINUE}")
        if _now() > deadline:
            raise trouble
        session.cluster.forgive()
        await asyncio.sleep(POLL_AGAIN_S)


async def _next_steps(session: Session, former: Sequence[Node]) -> str:
    """What the operator can do after a refusal. `former` are the nodes before this command."""
    with suppress(CtlError):
        stored = provisioned(await read(session.cluster, NODES))
        pairs = ((was, stored.node(was.id)) for was in former)
        if undo := [line for was, node in pairs if node for line in undo_commands(was, node)]:
            return f"{CONTINUE}. To undo it instead, run {commands_text(undo)}"
    return CONTINUE


async def _ask(
    session: Session, nodes: Sequence[PlainNodeId], *, dry_run: bool, waits_for_steps: bool = False
) -> RetireNodeResponse:
    request = RetireNodeRequest(
        node=nodes[0], together=nodes[1:], dry_run=dry_run, waits_for_steps=waits_for_steps
    )
    return await session.cluster.ask_admin(OperatorSvc.RetireNode, request)


def _now() -> float:
    return asyncio.get_running_loop().time()


def _step_text(step: RetirementStep) -> str:
    return STEPS.get(step.name, step.name).format(step.count)


def _report(name: str, outcome: str, plan: RetireNodeResponse, *lines: str) -> Report:
    steps: list[Json] = [{"name": step.name, "count": step.count} for step in plan.steps]
    document: Json = {
        "node": name,
        "outcome": outcome,
        "steps": steps,
        "warnings": list(plan.warnings),
    }
    return Report(document, lines)
