"""The requests of `restate-node dev` to the admin API of its node."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, TypeAlias

import aiohttp
import msgspec

from restate_node.types.execution.invocation_filters import (
    LIST_PATH,
    SELECTED_MAX,
    ListRequest,
    SelectedRow,
    Selection,
    Status,
)

Json: TypeAlias = dict[str, Any]

OURS: Final = {"registered-by": "restate-node dev"}
"""The metadata of our deployment. Users may register others beside it."""
BATCH_IDS_MAX: Final = 1000


class AdminApiError(Exception):
    """The node has rejected a request with this status, or has not answered (None)."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


class AdminClient:
    """Calls the admin API of the node. Each method raises AdminApiError."""

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self._http = http

    async def cluster_name(self) -> str:
        return (await self.request("GET", "/cluster-health"))["cluster_name"]

    async def rows(self, query: str) -> list[Json]:
        """The result of an SQL query. A row lacks the columns that are null."""
        return (await self.request("POST", "/query", {"query": query}))["rows"]

    async def invocations(self, status: Status) -> list[SelectedRow]:
        """The invocations with this status. The node needs no SQL for it."""
        wanted = msgspec.to_builtins(ListRequest(Selection(status=status), SELECTED_MAX))
        return msgspec.convert(await self.request("POST", LIST_PATH, wanted), list[SelectedRow])

    async def register(self, uri: str) -> Json:
        """Replace our deployment by the code at this address, and return what was found there."""
        try:
            return await self._register({"uri": uri, "use_http_11": False})
        except AdminApiError:
            with suppress(AdminApiError):
                return await self._register({"uri": uri, "use_http_11": True})
            raise

    async def _register(self, address: Json) -> Json:
        """Register the code.

        If the port has changed, the existing deployment is moved to the new address, because open
        invocations are pinned to it.
        """
        for known in (await self.request("GET", "/deployments"))["deployments"]:
            if known.get("metadata") == OURS and known["uri"] != address["uri"]:
                moved = address | {"overwrite": True}
                await self.request("PATCH", f"/deployments/{known['id']}", moved)
        wanted = address | {"force": True, "metadata": OURS}
        return await self.request("POST", "/deployments", wanted)

    async def act(self, action: str, invocations: Sequence[str]) -> None:
        """Apply an action, such as `resume`, to those invocations whose state allows it."""
        for start in range(0, len(invocations), BATCH_IDS_MAX):
            batch = {"invocation_ids": invocations[start : start + BATCH_IDS_MAX]}
            await self.request("POST", f"/internal/invocations_batch_operations/{action}", batch)

    async def request(self, method: str, path: str, body: Json | None = None) -> Json:
        """Send any request, and return the JSON of its answer."""
        try:
            async with self._http.request(method, path, json=body) as response:
                answer: Json = await response.json(content_type=None)
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise AdminApiError(f"the node does not answer: {error}") from None
        if not response.ok:
            raise AdminApiError((answer or {}).get("message", response.reason), response.status)
        return answer


@asynccontextmanager
async def admin_client(url: str) -> AsyncGenerator[AdminClient]:
    """Yield an `AdminClient` for the URL, and close it after the block."""
    async with aiohttp.ClientSession(url, headers={"accept": "application/json"}) as http:
        yield AdminClient(http)
