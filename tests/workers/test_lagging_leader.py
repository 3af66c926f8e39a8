"""A leader that is far behind its log, in virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate

from restate_node.roles.http_ingress.requests import IngressRequest
from restate_node.roles.worker.leader.requests.context import LAG_CALLS_MIN, LAG_S_MAX
from tests.node.stalled_appliers import StalledAppliers
from tests.workers.worker_world import WorkerWorld, run


@pytest.mark.parametrize("ending", ["", "/send"])
@pytest.mark.parametrize("client", ["HTTP", "library"])
def test_it_appends_no_new_call(client: str, ending: str, monkeypatch) -> None:
    """Goal: an HTTP client gets 503 at once, the library waits, and earlier calls go on."""
    appliers, mail, sent = StalledAppliers(monkeypatch), restate.Service("Mail"), []
    if client == "HTTP":
        monkeypatch.setattr(IngressRequest, "ticket", None)

    @mail.handler()
    async def one(ctx: restate.Context, name: str) -> None:
        sent.append(name)

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster(default_num_partitions=1)
        process = await world.connect(restate.app([mail]))

        def post(name: str) -> asyncio.Task:
            return process.run(process.node.request("POST", f"/Mail/one{ending}", name))

        appliers.stall(world.nodes["node-1"], 3 * LAG_S_MAX)
        calls = [post("first")]
        await asyncio.sleep(LAG_S_MAX + 1)
        calls += [post("in time") for _ in range(LAG_CALLS_MIN - 1)]
        await asyncio.sleep(0.5)
        if client == "HTTP":
            with pytest.raises(restate.HttpError, match=r"503.*not stored.*behind its log"):
                await asyncio.wait_for(post("refused"), 0.1)
        else:
            calls.append(post("patient"))
        await asyncio.gather(*calls)
        await post("later")
        await asyncio.sleep(1)
        assert set(sent) == {"first", "in time", "later", *["patient"] * (client == "library")}

    run(scenario)


def test_a_stored_call_is_not_refused(monkeypatch) -> None:
    """Goal: 503 means that nothing runs. How: the lag outlasts the rounds of waiting calls."""
    appliers, mail = StalledAppliers(monkeypatch), restate.Service("Mail")
    monkeypatch.setattr(IngressRequest, "ticket", None)

    @mail.handler()
    async def one(ctx: restate.Context, number: int) -> int:
        return number

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster(default_num_partitions=1)
        process, numbers = await world.connect(restate.app([mail])), range(2 * LAG_CALLS_MIN)
        appliers.stall(world.nodes["node-1"], 70)
        calls = [process.run(process.node.request("POST", "/Mail/one", one)) for one in numbers]
        assert await asyncio.gather(*calls) == list(numbers)

    run(scenario)
