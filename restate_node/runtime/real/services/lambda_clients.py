"""Clients of AWS Lambda: one per region and role, made when they are needed.

    (region, role) ─▶ session ─▶ client ─▶ its connections
                         └ with a role: credentials that STS gives, renewed before they expire

Everything here runs on the loop of an `AwsThread`. `aws_session` says where credentials come from;
endpoints are found where the tools of AWS find them (AWS_ENDPOINT_URL_LAMBDA).

Invariant: at most CLIENTS_MAX clients are open. A new one replaces the least recently used client
that has no call.

Driven by `runtime.real.services.lambda_transport`.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeAlias

from restate_node.runtime.real.aws_session import LazyCredentials, client_config, open_session
from restate_node.runtime.real.resolver import use_resolver

CLIENTS_MAX: Final = 32
CONNECTIONS_MAX: Final = 1000
"""The most calls of functions that one client runs at a time."""
FUNCTION_SECONDS_MAX: Final = 15 * 60
"""The longest time that AWS lets a function run without a response."""
STS_SECONDS_MAX: Final = 10
KEEP_ALIVE_SECONDS: Final = 60
"""The interval of TCP keep-alives. Gateways drop a connection that is silent for 350 seconds."""

Client: TypeAlias = Any
"""aiobotocore makes the client's methods at run time; no type describes them."""
RegionAndRole: TypeAlias = tuple[str, str | None]
"""A region, and the role to assume."""


class PoolExhausted(Exception):
    """Every client is in use."""


@dataclass(frozen=True, slots=True)
class LambdaOptions:
    """The options of operators for AWS Lambda."""

    profile: str | None = None
    external_id: str | None = None
    session_name: str = "restate"
    """The name under which AWS records the actions of an assumed role."""
    connect_timeout_ms: int = 10_000


@dataclass(slots=True)
class _CachedClient:
    client: Client
    resources: AsyncExitStack
    users: int = 0


@dataclass(slots=True)
class LambdaClients:
    """A bounded cache of clients, by region and role."""

    options: LambdaOptions
    _opened: dict[RegionAndRole, _CachedClient] = field(
        init=False, default_factory=dict[RegionAndRole, _CachedClient]
    )
    """The clients in the order of their last use."""
    _opening: asyncio.Lock = field(init=False, default_factory=asyncio.Lock)
    _session: Any = field(init=False, default=None)

    @asynccontextmanager
    async def client(self, region: str, role: str | None) -> AsyncGenerator[Client]:
        """A client that stays open within the context. Raises PoolExhausted, and the exceptions of
        AWS's library.
        """
        key = (region, role)
        async with self._opening:
            opened = self._opened.pop(key, None)
            if opened is None:
                await self._make_room()
                opened = await self._open(region, role)
            self._opened[key] = opened
            opened.users += 1
        try:
            yield opened.client
        finally:
            opened.users -= 1

    async def close(self) -> None:
        """Close all connections."""
        while self._opened:
            _, opened = self._opened.popitem()
            await opened.resources.aclose()

    async def _make_room(self) -> None:
        if len(self._opened) < CLIENTS_MAX:
            return
        idle = next((key for key, opened in self._opened.items() if not opened.users), None)
        if idle is None:
            raise PoolExhausted(f"{CLIENTS_MAX} regions and roles are in use at a time")
        await self._opened.pop(idle).resources.aclose()

    async def _open(self, region: str, role: str | None) -> _CachedClient:
        session = await self._session_of(region, role)
        connect_seconds = self.options.connect_timeout_ms / 1000
        configuration = client_config(
            connect_timeout=connect_seconds,
            read_timeout=FUNCTION_SECONDS_MAX + connect_seconds,
            max_pool_connections=CONNECTIONS_MAX,
            # Invocations are retried by their own policy, which users see and set.
            retries={"total_max_attempts": 1},
            connector_args={"socket_factory": _socket_that_stays},
        )
        resources = AsyncExitStack()
        creation = session.create_client("lambda", region_name=region, config=configuration)
        client = await resources.enter_async_context(creation)
        has_tls = client.meta.endpoint_url.startswith("https:")
        use_resolver(asyncio.get_running_loop(), verifies_peers=has_tls)
        return _CachedClient(client, resources)

    async def _session_of(self, region: str, role: str | None) -> Any:
        from aiobotocore import credentials  # pyright: ignore[reportMissingTypeStubs]
        from aiobotocore.session import AioSession  # pyright: ignore[reportMissingTypeStubs]

        if self._session is None:
            self._session = open_session(self.options.profile)
        own = self._session
        if role is None:
            return own
        limits = client_config(connect_timeout=STS_SECONDS_MAX, read_timeout=STS_SECONDS_MAX)
        fetcher = credentials.AioAssumeRoleCredentialFetcher(
            client_creator=partial(own.create_client, region_name=region, config=limits),
            source_credentials=await own.get_credentials(),
            role_arn=role,
            extra_args=self._role_arguments(),
        )
        assumed: Any = AioSession()
        # Descriptions of services are megabytes: read once.
        assumed.register_component("data_loader", own.get_component("data_loader"))
        renewed = credentials.AioDeferredRefreshableCredentials(
            fetcher.fetch_credentials, "assume-role"
        )

        async def search() -> Any:
            return renewed

        # botocore has no public way to set credentials that expire.
        assumed._credentials = LazyCredentials(search)
        return assumed

    def _role_arguments(self) -> dict[str, str]:
        given = {"RoleSessionName": self.options.session_name}
        external = os.environ.get("AWS_EXTERNAL_ID") or self.options.external_id
        return {**given, "ExternalId": external} if external else given


def _socket_that_stays(address: Any) -> socket.socket:
    """Create a socket with TCP keep-alive.

    A Lambda function may be silent for minutes, and gateways must not drop its connection.
    """
    family, kind, protocol, _, _ = address
    made = socket.socket(family, kind, protocol)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sys.platform != "darwin" and hasattr(socket, "TCP_KEEPIDLE"):
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEP_ALIVE_SECONDS)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEP_ALIVE_SECONDS)
    return made
