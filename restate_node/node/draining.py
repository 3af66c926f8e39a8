"""The first part of an orderly stop: calls and steps end, while all roles still work.

    short calls end ─▶ no new step begins ─▶ running steps end ─▶ ports close ─▶ open requests end

The controller moves the leaders away meanwhile. The ports for clients stay open until the last step
has ended, because a step may call its node, or write to a stream.

Driven by `node.node`. On a host with several members, all finish one stage before any begins the
next (`node.members.supervisor`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from restate_node.node.context import NodeContext
from restate_node.node.shutdown_deadlines import ShutdownDeadlines
from restate_node.roles.http_ingress.application import Ingress
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.processors import GetNodeState, NodeState

logger = structlog.get_logger(__name__)

WAITING: Final = "waiting before the stop; Ctrl-C ends the node at once"
POLL_S: Final = 0.01
ASK_S_MAX: Final = 1.0
FIRST_NOTICE_S: Final = 1.0
NOTICE_INTERVAL_S: Final = 10.0


async def finish_short_calls(node: NodeContext) -> None:
    """Give the calls that run on this host, and whose clients wait here, a moment to return."""
    early = node.awaited_calls()

    def is_here(invocation: RawInvocationId) -> bool:
        leader = node.parts.calls.leader_for(partition_key_of_id(invocation))
        return leader is not None and node.is_on_host(leader.id)

    def count() -> int:
        return sum(map(is_here, early & node.awaited_calls()))

    await wait_for(node, "open calls", count, ShutdownDeadlines.of(node.options).short_calls_s)


async def finish_steps(node: NodeContext) -> None:
    """Begin no more steps, and wait for the running ones. At the deadline, abort them."""
    if node.running is None or (worker := node.running.worker) is None:
        return
    due_s = ShutdownDeadlines.of(node.options).processes_s
    await wait_for(node, "running steps", worker.drain(), due_s)
    # Otherwise a step could fail at the closed port, and that failure would count.
    if aborted := worker.abort_steps():
        logger.warning("steps aborted, they will run again", invocations=aborted)
    await wait_at_most(due_s - node.stopping_for_s, worker.store_reports())


async def release_callers(node: NodeContext, ingress: Ingress) -> None:
    """After the steps, answer the clients whose calls no leader runs or stores any more. Runs until
    cancelled.
    """
    pause_s = ShutdownDeadlines.of(node.options).short_calls_s  # A leader moves within this time.
    due_s = node.stopping_for_s + pause_s
    while True:
        await asyncio.sleep(POLL_S)
        if is_alone := node.stops_alone():
            ingress.stop_waiting(ingress.awaited_calls())
        if node.stopping_for_s >= due_s:
            if is_alone:  # The last node of a cluster has no majority, and so stores no send.
                ingress.stop_waiting()
            else:
                ingress.stop_waiting(await _stalled(node, ingress.awaited_calls()))
            due_s = node.stopping_for_s + pause_s


async def _stalled(node: NodeContext, calls: set[RawInvocationId]) -> set[RawInvocationId]:
    """The calls whose partition has no leader, or one that stops."""

    async def stays(leader: GenerationalNodeId) -> bool:
        try:
            state = await node.fabric.call(leader, GetNodeState(), NodeState, timeout_s=ASK_S_MAX)
        except RpcFailure:
            return True  # It may only be slow.
        return not state.is_stopping

    leaders = {call: node.parts.calls.leader_for(partition_key_of_id(call)) for call in calls}
    staying = [one for one in sorted(set(filter(None, leaders.values()))) if await stays(one)]
    return {call for call, leader in leaders.items() if leader not in staying}


async def wait_for(node: NodeContext, what: str, count: Callable[[], int], due_s: float) -> None:
    """Wait until `count` is 0, or the stop has taken `due_s`. A long wait is logged."""
    notice_s = node.stopping_for_s + FIRST_NOTICE_S
    while (left_s := due_s - node.stopping_for_s) > 0 and (left := count()):
        if node.stopping_for_s >= notice_s:
            notice_s += NOTICE_INTERVAL_S
            logger.info(WAITING, waits_for=what, count=left, left_s=round(left_s))
        await asyncio.sleep(POLL_S)
