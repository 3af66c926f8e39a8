"""The embedded node, as a program with asyncio uses it."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from restate_node.embedding.client import LinkedIngress
from restate_node.embedding.kept_link import KeptLink
from restate_node.types.embedding import IDLE

if TYPE_CHECKING:
    from restate import RestateClient


class EmbeddedNode:
    """All calls outlast a restart of the node. They raise EmbeddingError if it cannot start."""

    def __init__(self, link: KeptLink, ingress: LinkedIngress, client: RestateClient) -> None:
        self._link = link
        self._ingress = ingress
        self.client = client
        """The SDK's own client, for calls and sends."""

    @property
    def pid(self) -> int:
        """The process id of the node. It changes when the node is started again."""
        return self._link.node_pid

    async def idle(self) -> None:
        """Wait until every invocation is completed or paused, also those of earlier runs. That
        includes delayed calls, sleeps, and waits for promises: `asyncio.timeout` sets a limit.
        """
        await self._link.ask("GET", IDLE)

    async def request(self, method: str, path: str, document: object = None) -> Any:
        """Use a route of the ingress that the SDK's client lacks, such as
        `/restate/awakeables/ID/resolve`. Sends and returns JSON, or None for no body. Raises
        `restate.HttpError`.
        """
        from restate import HttpError

        body = b"" if document is None else json.dumps(document).encode()
        headers = {"content-type": "application/json"} if body else {}
        answer = await self._ingress.request(method, path, headers, body)
        if answer.status_code >= 400:
            raise HttpError(answer.status_code, answer.reason_phrase, answer.text)
        return json.loads(answer.content) if answer.content else None
