"""Each request of a link needs its role, whatever the client library would send."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from restate_node.client.connection.dialer import encoded
from restate_node.node.reloading.live_settings import Settings
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.simulated.pipes import dial
from restate_node.types.options.auth import AuthOptions
from restate_node.types.options.workers import WorkersOptions
from restate_node.types.workers.link import IDLE, JOIN, METRICS, TOKEN, JoinRequest
from restate_node.version import __version__
from tests.access.guarded_node import ENTRIES, token
from tests.workers.worker_world import WorkerWorld, run


@pytest.mark.parametrize(
    "requests",
    [
        [(JOIN, "wrong", 401)],
        [(JOIN, "invoke", 200), (METRICS, "invoke", 403), (IDLE, "invoke", 403)],
        [(JOIN, "read", 200), (IDLE, "read", 200), (TOKEN, "wrong", 401), (TOKEN, "admin", 200)],
    ],
    ids=["stranger", "caller", "reader"],
)
def test_requests_and_their_roles(requests: list[tuple[str, str, int]]) -> None:
    """Goal: joining, metrics, waiting until idle, and a new token. How: a link made by hand."""
    joining = encoded(JoinRequest(__version__, "shop", "host"))

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        node, life = world.nodes["node-1"], world.loop.boot("client")
        guarded = {"workers": WorkersOptions(bind_port=1), "auth": AuthOptions(tokens_file="t")}
        node.live.apply(Settings(replace(node.options, **guarded), ENTRIES))

        async def talk() -> None:
            link = LinkConnection(lambda _, stream: stream.abort())
            await dial(
                world.network.transport(life, "http://client:1/"), "http://node-1:9072/", link
            )
            for path, name, status in requests:
                headers = [("authorization", f"Bearer {token(name)}")]
                answer = await ask(link, "POST", path, headers, joining if path == JOIN else b"")
                assert answer.status == status, (path, answer)
            link.close()

        await asyncio.wait_for(world.loop.spawn(life, talk()), 60)

    run(story)
