"""Pauses the invocations that the code of their own deployment no longer fits.

This is for code that changes at a fixed address, as during development. When a later change makes
such an invocation fit again, it is resumed. One that an operator has paused stays paused.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from restate_node.roles.admin.discovery import address_of_deployment
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.roles.admin.replay.checks import Checks
from restate_node.runtime.terminal import visible
from restate_node.types.execution.invocations import parse_id_text
from restate_node.types.execution.replay_documents import (
    CheckDeployment,
    CheckReport,
    MisfitGroup,
    counted,
)
from restate_node.types.execution.replays import Journal, MisfitCause
from restate_node.types.messages.invocations import Control

OPERATOR: Final = "replay check"
"""The name under which the records of invocations note these pauses."""
IDS_MAX: Final = 3
LINES_MAX: Final = 10
PAUSES_AT_ONCE: Final = 32


async def pause_misfits(
    checks: Checks, controls: InvocationControl, deployment: str, program: str = "restatectl"
) -> list[str]:
    """Returns one line for each kind of misfit, with the command that helps, which begins with
    `program`. Raises as `Checks`.
    """
    address = address_of_deployment(checks.deployment(deployment))
    report, wanted, resumed = CheckReport(), CheckDeployment(source=deployment), 0

    async def resume(journal: Journal) -> None:
        nonlocal resumed
        if journal.paused_by == OPERATOR:
            await controls.control(ControlRequest(Control.RESUME, journal.invocation, by=OPERATOR))
            resumed += 1

    while True:
        page = await checks.check(address, wanted, resume)
        for group in page.misfits:
            if group.subject == "open" and group.misfit.cause.is_certain:
                await _pause(controls, group.ids)
            report.add_misfits(replace(group, ids=group.ids[:IDS_MAX]))
        if page.next is None:
            return _lines(report.page().misfits, resumed, program)
        wanted = replace(wanted, after=page.next)


async def _pause(controls: InvocationControl, ids: Sequence[str]) -> None:
    requests = [ControlRequest(Control.PAUSE, parse_id_text(one), by=OPERATOR) for one in ids]
    for start in range(0, len(requests), PAUSES_AT_ONCE):
        await asyncio.gather(*map(controls.control, requests[start : start + PAUSES_AT_ONCE]))


def _lines(groups: Sequence[MisfitGroup], resumed: int, program: str) -> list[str]:
    lines = [visible(_line(group, program)) for group in groups[:LINES_MAX]]
    if len(groups) > LINES_MAX:
        more = counted(len(groups) - LINES_MAX, "more kind")
        lines.append(f"{more} of misfit: {program} deployments check {groups[0].deployment}")
    if resumed:
        lines.append(f"resumed {counted(resumed, 'invocation')} that the code fits again")
    return lines


def _line(group: MisfitGroup, program: str) -> str:
    misfit = group.misfit
    is_explained = misfit.cause is MisfitCause.DIFFERS or not misfit.detail
    reason = str(misfit) if is_explained else f"{misfit} ({misfit.detail})"
    if not misfit.cause.is_certain:
        again = f"{program} deployments check {group.deployment}"
        return f"{group.handler}: {group.counted} not checked: {reason}. Try again: {again}"
    what = f"paused {group.counted}" if group.subject == "open" else f"{group.counted} cannot run"
    return f"{group.handler}: {what}: {reason}. Undo the change, or: {program} {_remedy(group)}"


def _remedy(group: MisfitGroup) -> str:
    if group.subject == "schedule":
        return f"schedules delete {group.ids[0]}"
    if group.count <= IDS_MAX:
        return f"invocations kill {' '.join(group.ids)}"
    service, handler = group.handler.split("/")
    selected = f"--service {service} --handler {handler}"
    if group.misfit.cause is not MisfitCause.GONE:
        selected += " --status paused"
    return f"invocations kill {selected}"
