"""Lets a schedule run again after a release, if a paused run of other code blocks it.

    the run fits the new code    it continues there
    otherwise                    it stays paused, and the schedule no longer waits for it

A run that an operator has paused, or that fails on the new code, keeps blocking its schedule.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

import structlog

from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.replay.checks import ReplayChecker
from restate_node.roles.admin.replay.invocation_reader import PAUSED
from restate_node.types.execution.incidents import CHECKS, RECONCILER
from restate_node.types.execution.invocations import RawInvocationId, parse_id_text
from restate_node.types.execution.schema import Deployment

logger = structlog.get_logger(__name__)

_COLUMNS: Final = (
    "status",
    "modified_at",
    "pinned_deployment_id",
    "last_operation",
    "last_operation_by",
)


async def unblock_schedules(
    checks: ReplayChecker, controls: InvocationControl, code: Deployment, services: Container[str]
) -> None:
    """Unblock the schedules of these services that wait for a paused run of other code.

    `code` is the deployment that gets the services' new calls. Raises the errors of
    `ReplayChecker`.
    """
    async for view in checks.schedules.all():
        is_blocked = view.running and view.status == "active" and view.overlap != "allow"
        if is_blocked and view.last_run and view.target.partition("/")[0] in services:
            run = parse_id_text(view.last_run.invocation_id)
            await _unblock(checks, controls, code, view.name, run)


async def _unblock(
    checks: ReplayChecker,
    controls: InvocationControl,
    code: Deployment,
    name: str,
    run: RawInvocationId,
) -> None:
    row = await controls.columns_of(run, _COLUMNS)
    if row is None or row["status"] != PAUSED:
        return
    by = row["last_operation_by"] if row["last_operation"] == "pause" else None
    is_elsewhere = row["pinned_deployment_id"] not in (None, code.id)
    has_failed_before = by is None and (is_elsewhere or row["modified_at"] < code.created_at_ms)
    if not (has_failed_before or by in CHECKS):
        return
    if await checks.move_one(run, code):
        await controls.resume(run, by=RECONCILER)
        logger.info("paused run of a schedule continues on new code", schedule=name)
    elif await checks.schedules.detach(name, run):
        logger.warning("schedule no longer waits for its paused run", schedule=name)
