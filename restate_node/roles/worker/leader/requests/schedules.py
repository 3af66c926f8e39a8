"""Passes the requests about schedules to `leader.schedules`."""

from __future__ import annotations

from restate_node.fabric.router import Reply
from restate_node.roles.worker.leader.requests.context import LeaderRequests
from restate_node.types.execution.schedules import ReadSchedules, SubmitScheduleChange


def change_schedule(leader: LeaderRequests, request: SubmitScheduleChange, reply: Reply) -> None:
    """Write a change of a schedule; reply when it is applied. Raises RpcFailure."""
    leader.schedules.change(request, reply)


def read_schedules(leader: LeaderRequests, request: ReadSchedules, reply: Reply) -> None:
    """Read a page of schedules."""
    reply(leader.schedules.read(request))
