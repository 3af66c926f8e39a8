"""Runs that the last release has left open, failed or in a retry, during and after an upgrade."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest
import restate

from restate_node.types.execution.batches import PLAN_PATH
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.wire.awakeable_ids import awakeable_id
from tests.process.node_processes import NodeProcess, end, eventually, http
from tests.process.released import unpack_release
from tests.process.sdk_services import serve_here
from tests.process.test_retry_commands import WITHIN_S, patch
from tests.process.test_three_nodes import trio
from tests.process.test_upgrade import await_health, start
from tests.web_ui.shop import register, send

pytestmark = [pytest.mark.process, pytest.mark.slow]

film, lab = restate.Workflow("Film"), restate.Service("Lab")
callbacks: dict[str, str] = {}
paid: Counter[str] = Counter()
refused: set[str] = set()


async def pay(what: str) -> None:
    if what in refused:
        raise restate.TerminalError(f"refused {what}")
    paid[what] += 1


@lab.handler()
async def cut(ctx: restate.Context, what: str) -> None:
    await ctx.run_typed("cut", pay, what=what)


@lab.handler()
async def answer(ctx: restate.Context, id: str) -> None:
    ctx.resolve_awakeable(id, "foreign")


@film.main(name="run")
async def produce(ctx: restate.WorkflowContext) -> str:
    """Once its first call has succeeded, it waits for its callback before the second one."""
    key, text = ctx.key(), None
    id, answered = ctx.awakeable()
    await ctx.run_typed("ask", lambda: callbacks.update({key: id}))
    with suppress(restate.TerminalError):
        await ctx.service_call(cut, f"{key} first")
        text = await answered
    await ctx.service_call(cut, f"{key} second")
    if text is None:
        raise restate.TerminalError("one has failed")
    return text


def result(node: NodeProcess, id: str) -> tuple[int, bytes]:
    return http(f"{node.ingress}/restate/invocation/{id}/attach", None, WITHIN_S)


def test_old_runs_keep_their_ids_and_finish(tmp_path: Path) -> None:
    """Goal: no run gets a tag and no workflow is replaced before the last node is upgraded, no
    `--from` of a restart is ignored, and replicas of both releases write the same rows.
    """
    release, keep = unpack_release(tmp_path / "release"), "retry?keep=Lab/cut"
    old, new, _ = nodes = trio(tmp_path)
    try:
        start(nodes, release)
        await_health(nodes)
        register(old, serve_here(film, lab))
        failing = ("in-retry", "retried-mixed", "retried-later", "restarted")
        refused.update(f"{key} first" for key in failing)
        ids = {key: send(old, f"Film/{key}/run") for key in ("open", *failing)}
        assert {result(old, ids[key])[0] for key in failing} == {500}
        refused.clear()
        assert patch(old, f"{ids['in-retry']}/{keep}")[0] == 200

        for node in nodes[1:]:
            assert node.terminate().code == 0
            start([node], None)
            await_health(nodes)
        ids["mixed"] = send(new, "Film/mixed/run")
        assert patch(new, f"{ids['retried-mixed']}/{keep}")[0] == 200
        restart = f"{ids['restarted']}/restart-as-new?key=restarted"
        assert "all nodes are upgraded" in patch(new, restart)[1]["message"]
        assert patch(new, f"{restart}-2&step=ask")[0] == 400
        of_old_ctl = {"action": "restart", "selection": {"service": "Film"}, "step": "ask"}
        assert http(new.admin + PLAN_PATH, json.dumps(of_old_ctl).encode())[0] == 422
        foreign = send(new, "Lab/answer", awakeable_id(RawInvocationId(bytes(32)), 17))
        reasons = ("why", "invocation", foreign)
        eventually(lambda: "awakeable" in new.ctl(*reasons).out, WITHIN_S, "a refusal", nodes)
        assert new.ctl("invocations", "kill", foreign).code == 0
        eventually(lambda: "mixed" in callbacks, WITHIN_S, "the new run asks", nodes)
        await_health(nodes)

        assert old.terminate().code == 0
        start([old], None)
        await_health(nodes)
        former = dict(callbacks)
        assert {len(id) for id in former.values()} == {44}
        assert patch(new, f"{ids['retried-later']}/{keep}")[0] == 200
        eventually(lambda: patch(new, restart)[0] == 200, WITHIN_S, "it is replaced", nodes)
        eventually(lambda: callbacks != former, WITHIN_S, "the restart asks", nodes)
        for text, some in (("old", former), ("new", {"restarted": callbacks["restarted"]})):
            for id in some.values():
                http(f"{new.ingress}/restate/awakeables/{id}/resolve", json.dumps(text).encode())
        results = {key: json.loads(result(new, id)[1]) for key, id in ids.items()}
        assert results == dict.fromkeys(ids, "old") | {"restarted": "new"}
        assert [what for what in paid if paid[what] != 1] == ["restarted second"]
        eventually(lambda: new.ctl("partitions", "verify").code == 0, WITHIN_S, "equal", nodes)
    finally:
        end(nodes)
