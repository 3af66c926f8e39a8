"""An S3 client that lives on a thread of its own: `runtime.real.aws_thread` says why.

The library is imported there too, at the first request: a node without a bucket never pays its
forty megabytes. `run` may be cancelled; the request is then cancelled on its own loop.

The library is aiobotocore, because it finds credentials as AWS's own tools do, and also calls
Lambda. It has no transfer manager, so `s3` bounds the memory of uploads, and resumes downloads. It
has no public way to set credentials or a TLS context. So we use private parts, which a new version
may change, and `pyproject.toml` allows only versions below 4.

Driven by `runtime.real.objects.s3`.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from typing import Any, Final, TypeAlias, TypeVar, cast

from restate_node.runtime.real.aws_session import client_config, open_session
from restate_node.runtime.real.aws_thread import AwsThread
from restate_node.runtime.real.objects import timeouts
from restate_node.runtime.real.resolver import (
    use_resolver,
)
from restate_node.runtime.real.sockets.keep_alive import keep_alive, limit_unacknowledged
from restate_node.types.options.object_store import ObjectStoreOptions

CONNECT_SECONDS_MAX: Final = 5
CONNECTIONS_MAX: Final = 32
_REGION_OF_OTHERS = "us-east-1"
"""The region in signatures for services without regions."""

Client: TypeAlias = Any
"""aiobotocore makes the client's methods at run time; no type describes them."""
Result = TypeVar("Result")
Call: TypeAlias = Callable[[Client], Awaitable[Result]]


class S3Client:
    """An S3 client on its own thread, which starts with the first call."""

    def __init__(self, options: ObjectStoreOptions) -> None:
        self._options = options
        self._thread = AwsThread("s3")
        self._client: Client | None = None
        self._resources = AsyncExitStack()
        self._connecting = asyncio.Lock()  # bound to the client's loop, where it is first used

    async def run(self, call: Call[Result]) -> Result:
        """Run `call(client)` on the client's loop, and return its result or raise its exception."""
        return await self._thread.run(self._called(call))

    async def close(self) -> None:
        """Close the connections and end the thread. Idempotent."""
        self._client = None
        await self._thread.close(self._resources.aclose)

    # -- on the client's loop

    async def _called(self, call: Call[Result]) -> Result:
        async with self._connecting:
            if self._client is None:
                self._client = await self._connected()
        return await call(self._client)

    async def _connected(self) -> Client:
        from botocore import handlers  # pyright: ignore[reportMissingTypeStubs]

        options = self._options
        session = open_session(options.aws_profile)
        profile = session.get_scoped_config()
        endpoint = options.aws_endpoint_url or _usual_endpoint(session)
        has_tls = not endpoint or endpoint.startswith("https:")
        use_resolver(asyncio.get_running_loop(), verifies_peers=has_tls)
        # aiohttp would wait for a service's "100 Continue" without end, and not every one sends it.
        session.unregister("before-call.s3", cast("Any", handlers).add_expect_header)
        configuration = client_config(
            connect_timeout=CONNECT_SECONDS_MAX,
            # The library's limit would also run while the kernel still sends a body.
            read_timeout=None,
            # The library's cache would keep an address that the name servers have contradicted.
            connector_args={"socket_factory": _watched_socket, "use_dns_cache": False},
            max_pool_connections=CONNECTIONS_MAX,
            # We retry ourselves, with seeded jitter.
            retries={"total_max_attempts": 1},
            # Other services often know neither host names per bucket nor the newest checksums;
            # bodies are protected by Content-MD5, files by their SHA-256.
            s3={
                "addressing_style": _addressing_style(profile) or ("path" if endpoint else "auto"),
                "payload_signing_enabled": False,
            },
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        region = options.aws_region or session.get_config_variable("region")
        creation = session.create_client(
            "s3",
            region_name=region or (_REGION_OF_OTHERS if endpoint else None),
            endpoint_url=endpoint,
            aws_access_key_id=options.aws_access_key_id,
            aws_secret_access_key=options.aws_secret_access_key,
            aws_session_token=options.aws_session_token,
            config=configuration,
        )
        return await self._resources.enter_async_context(creation)


def _watched_socket(address: Any) -> socket.socket:
    """Create a socket that the kernel times out if the peer accepts no data, or has vanished."""
    made, silence_ms = socket.socket(*address[:3]), int(timeouts.SILENCE_SECONDS_MAX * 1000)
    keep_alive(made, silence_ms // 2, silence_ms // 2)
    limit_unacknowledged(made, silence_ms)
    return made


def _usual_endpoint(session: Any) -> str | None:
    """The S3 endpoint URL from the environment or the profile, where AWS's tools look for it."""
    variables = os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL")
    return (
        variables or _services_endpoint(session) or session.get_scoped_config().get("endpoint_url")
    )


def _services_endpoint(session: Any) -> str | None:
    """The URL for `s3` in the profile's `services` section, unless botocore would ignore it."""
    if session.get_config_variable("ignore_configured_endpoint_urls"):
        return None
    name = session.get_scoped_config().get("services")
    section: Any = session.full_config.get("services", {}).get(name, {}).get("s3")
    return section.get("endpoint_url") if isinstance(section, dict) else None  # pyright: ignore


def _addressing_style(profile: Mapping[str, Any]) -> str | None:
    """`addressing_style` in the section `s3` of a profile: some services refuse one of the two."""
    section: Any = profile.get("s3")
    return section.get("addressing_style") if isinstance(section, dict) else None  # pyright: ignore
