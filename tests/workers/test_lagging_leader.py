"""A leader that is far behind its log, in virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate

from restate_node.roles.http_ingress.requests import IngressRequest
from restate_node.roles.worker.leader.requests.context import LAG_S_MAX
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
        await asyncio.sleep(LAG_S_MAX - 0.5)
        calls.append(post("in time"))
        await asyncio.sleep(1)
        if client == "HTTP":
            with pytest.raises(restate.HttpError, match=r"503.*behind its log"):
                await asyncio.wait_for(post("refused"), 0.1)
        else:
            calls.append(post("patient"))
        await asyncio.gather(*calls)
        await post("later")
        await asyncio.sleep(1)
        assert set(sent) == {"first", "in time", "later", *["patient"] * (client == "library")}

    run(scenario)
