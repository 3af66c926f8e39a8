"""An operator who knows the handler, only answers the node's questions, and invents no flag."""

from __future__ import annotations

import msgspec

from restate_node.node.admin_services.replays import retry_planner
from restate_node.node.node import Node
from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.roles.admin.invocation_list import InvocationList
from restate_node.roles.admin.rest.batches import BatchExecutor
from restate_node.testing import Cluster
from restate_node.types.execution.batches import BatchAction, BatchPart, BatchPlan, BatchRequest
from restate_node.types.execution.invocation_filters import Condition, Selection
from restate_node.types.messages.invocations import Reading

RETRY, RESTART = BatchAction.RETRY, BatchAction.RESTART


async def run_batch(cluster: Cluster, request: BatchRequest) -> BatchPlan:
    """Plan a batch, and apply all of it that is not refused, as `restatectl --yes` does."""

    async def at(node: Node) -> BatchPlan:
        planner = retry_planner(node)
        batches = BatchExecutor(planner.controls, node.cache.schema, node.ports.stream(), planner)
        listed = InvocationList(node.parts.calls, node.cache.partition_table)

        async def select(condition: Condition, rows_max: int, **_: bool) -> list[ChainRow]:
            rows = await listed.selected(condition, rows_max, Reading.OLDEST_FIRST)
            return msgspec.convert(rows, list[ChainRow], from_attributes=True)

        plan = await batches.plan(request, select)
        terms = {"retry": request.retry, "retries_stopped": plan.retries_stopped}
        part = BatchPart(request.action, plan.batch, plan.subjects, **terms)
        assert not (await batches.apply(part, "ada")).refusals
        return plan

    return await cluster._ask(at)


async def answer(
    cluster: Cluster, action: BatchAction, chosen: str | Selection, *answers: str
) -> list[str]:
    """Run the action on an id or a filter, and give the answers that begin so, in this order.

    Fails at any other question or refusal. Returns the texts of the questions.
    """
    selection = Selection((chosen,)) if isinstance(chosen, str) else chosen
    requests, left, asked = [BatchRequest(action, selection)], list(answers), list[str]()
    while requests:
        plan = await run_batch(cluster, requests.pop(0))
        assert len(plan.refusals) == sum(len(one.ids) for one in plan.questions), plan.refusals
        for question in plan.questions:
            assert left, str(question)
            wanted = left.pop(0)
            fitting = [one for one in question.choices if one.answer.startswith(wanted)]
            assert len(fitting) == 1, str(question)
            requests[:0] = fitting[0].requests
            asked.append(question.text)
    assert not left, f"nobody has asked for {left}"
    return asked
