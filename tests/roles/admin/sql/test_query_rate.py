"""The limit on the rate of `POST /query`."""

from __future__ import annotations

from dataclasses import dataclass

import httpx
from starlette.applications import Starlette
from starlette.routing import Route

from restate_node.roles.admin.sql.endpoint import query_endpoint
from restate_node.roles.admin.sql.rate_limit import QueryRateLimit
from restate_node.types.options.throttling import ThrottlingOptions


@dataclass
class ManualClock:
    now_s: float = 1000.0

    def unix_ms(self) -> int:
        return 0

    def monotonic(self) -> float:
        return self.now_s


class OneRowEngine:
    async def query(self, *_: object):
        yield b'{"rows":[{}]}'


async def test_queries_above_the_rate_get_429_until_retry_after() -> None:
    """Goal: a refused or malformed request uses no token. How: two a minute, by a manual clock."""
    clock = ManualClock()
    rate = QueryRateLimit(ThrottlingOptions(rate="2/m").limit, clock)
    route = Route("/query", query_endpoint(OneRowEngine(), rate), methods=["POST"])
    transport = httpx.ASGITransport(Starlette(routes=[route]))

    async def ask(key: str = "query") -> tuple[int, str | None]:
        async with httpx.AsyncClient(transport=transport) as client:
            answer = await client.post("http://node/query", json={key: "select 1"})
        assert answer.status_code != 429 or "admin.query-engine.rate-limiting" in answer.text
        return answer.status_code, answer.headers.get("retry-after")

    assert await ask("misspelt") == (400, None)
    assert [await ask() for _ in range(4)] == [(200, None)] * 2 + [(429, "30")] * 2
    clock.now_s += 29
    assert await ask() == (429, "1")
    clock.now_s += 1
    assert [await ask(), await ask()] == [(200, None), (429, "30")]
