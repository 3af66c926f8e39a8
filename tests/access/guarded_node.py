"""A real node with a token for each role, a service that shows its headers, and a client."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import restate

from restate_node.runtime.real.services.transport import RealServiceTransport
from restate_node.runtime.services import EndpointAddress, HttpVersion, RequestHead, fetch
from restate_node.types.cluster.access import AccessRole, TokenEntry, hash_of, tokens_text
from tests.process.node_processes import WITH_SECRET, NodeProcess, end, eventually
from tests.waiting import whole_lines

WITHIN_S = 60.0
mirror = restate.Service("Mirror")
other = restate.Service("Other")


@mirror.handler()
async def headers(ctx: restate.Context) -> dict[str, str]:
    return dict(ctx.request().headers)


@mirror.handler()
async def number(ctx: restate.Context, value: int) -> int:
    return value


@other.handler()
async def wait(ctx: restate.Context) -> str:
    return await ctx.awakeable(type_hint=str)[1]


def token(name: str) -> str:
    return f"rst_secret-of-{name}"


def entry(name: str, *roles: str, **limits: Any) -> TokenEntry:
    return TokenEntry(name, hash_of(token(name)), tuple(map(AccessRole, roles)), **limits)


ENTRIES = (
    *(entry(role, role) for role in map(str, AccessRole)),
    entry("limited", "invoke", services=("Mirror",)),
    entry("expired", "admin", expires_at_ms=1000),
)


def write_tokens(directory: Path, entries: Sequence[TokenEntry] = ENTRIES) -> str:
    """Returns the line of the configuration that names the file."""
    path = directory / "tokens.toml"
    path.write_text(tokens_text(entries), encoding="utf-8")
    return f"auth.tokens-file = {json.dumps(str(path))}"


@contextmanager
def running(directory: Path, *lines: str, secret=WITH_SECRET) -> Iterator[NodeProcess]:
    """`lines` are in `tables`, which tests may change."""
    node = NodeProcess(directory, "n1", ["default-num-partitions = 1"], tables=list(lines))
    node.variables = secret
    try:
        yield node.start().wait_ready()
    finally:
        end([node])


def logged(node: NodeProcess, *words: str) -> list[str]:
    """The lines of the log that contain all these words."""
    lines = whole_lines(node.log)
    return [line for line in lines if all(word in line for word in words)]


def wait_for_line(node: NodeProcess, *words: str, count: int = 1) -> str:
    eventually(lambda: len(logged(node, *words)) >= count, WITHIN_S, f"{words} is logged", [node])
    return logged(node, *words)[-1]


@dataclass(frozen=True)
class Answer:
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Client:
    """Keeps its connections open, and sends paths exactly as they are written."""

    def __init__(self, version: HttpVersion = HttpVersion.HTTP_1_1) -> None:
        self._version = version
        self._transport = RealServiceTransport()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._transport.close()

    async def ask(
        self, port: str, request: str, name: str | None = None, body: object = None, **more: str
    ) -> Answer:
        """Send a request such as `GET /version` with the token of this name."""
        fields = {key.replace("_", "-"): value for key, value in more.items()}
        if name is not None:
            fields["authorization"] = f"Bearer {token(name)}"
        if body is not None:
            fields |= {"content-type": "application/json", "accept": "application/json"}
        found = await fetch(
            self._transport,
            EndpointAddress(port, self._version),
            RequestHead(*request.split(), tuple(fields.items())),
            b"" if body is None else json.dumps(body).encode(),
            body_bytes_max=1 << 24,
        )
        return Answer(found.head.status, dict(found.head.headers), found.body)

    async def rows(self, node: NodeProcess, query: str) -> list[dict[str, Any]]:
        answer = await self.ask(node.admin, "POST /query", "read", {"query": query})
        assert answer.status == 200, answer
        return answer.json["rows"]
