"""The connections of `restate-ingest` to the ingress ports of a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import cycle
from typing import Final, TypeAlias
from urllib.parse import urlsplit

import grpc
import structlog

from restate_node.types.backoff import Backoff
from restate_node.wire.ingestion import LAST_RECORDS_PATH, PRODUCERS_MAX
from restate_node.wire.pb import ingestion_pb2 as pb

logger = structlog.get_logger(__name__)

TOKEN_VARIABLE: Final = "RESTATE_AUTH_TOKEN"
RETRIES: Final = Backoff(first_s=0.1, longest_s=5.0)
ANSWER_TIMEOUT_S: Final = 60.0
STREAMS_MAX: Final = 100
"""The most streams at a time. Nodes and proxies limit them, and HTTP/2 recommends to allow this
many."""
Headers: TypeAlias = tuple[tuple[str, str], ...]
_PERMANENT: Final = (
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.PERMISSION_DENIED,
)
CONNECT_DELAY_S: Final = 0.5
_CONNECTING: Final = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)
_CHANNEL_OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 2_000),
)
"""The options of gRPC channels. Pings find a node that has vanished without closing its
connections."""


class FatalIngestError(Exception):
    """A retry would fail, too. The text is one line for the operator."""


def open_channel(url: str, authorities: bytes | None = None) -> grpc.aio.Channel:
    """A channel to an ingress. Without `authorities`, TLS trusts the usual public ones."""
    address = urlsplit(url)
    if address.scheme == "https":
        credentials = grpc.ssl_channel_credentials(authorities)
        return grpc.aio.secure_channel(address.netloc, credentials, _CHANNEL_OPTIONS)
    target = address.netloc if address.port else f"{address.netloc}:80"
    return grpc.aio.insecure_channel(target, _CHANNEL_OPTIONS)


class IngressConnections:
    """The gRPC channels to the ingress ports to which this program sends records."""

    def __init__(
        self, channels: Sequence[grpc.aio.Channel], token: Callable[[], str] = str
    ) -> None:
        self._channels = channels
        self._token = token
        self.streams = asyncio.Semaphore(STREAMS_MAX)
        self.keeps_bookmarks = True
        """Whether the cluster keeps bookmarks, as of its last answer. Restate's server has none."""

    def headers(self) -> Headers:
        """The headers for a call that begins now."""
        return (("authorization", f"Bearer {token}"),) if (token := self._token()) else ()

    def is_permanent(self, error: grpc.aio.AioRpcError, sent: Headers) -> bool:
        """Whether the error is permanent, so that a retry would fail, too.

        It is not if the token has been renewed since the headers `sent` were built.
        """
        return error.code() in _PERMANENT and sent == self.headers()

    def channels(self, first: int = 0) -> Iterator[grpc.aio.Channel]:
        """Cycle endlessly through the gRPC channels, beginning at the index `first`."""
        first %= len(self._channels)
        return cycle([*self._channels[first:], *self._channels[:first]])

    async def next_channel(self, channels: Iterator[grpc.aio.Channel]) -> grpc.aio.Channel:
        """Return the next of `channels` that has either connected or failed.

        A slow channel, as with a slow DNS lookup, is skipped, and goes on connecting in the
        background.
        """
        while True:
            channel = next(channels)
            with suppress(TimeoutError):
                async with asyncio.timeout(CONNECT_DELAY_S):
                    while (state := channel.get_state(try_to_connect=True)) in _CONNECTING:
                        await channel.wait_for_state_change(state)
                return channel

    async def last_records(self, producer_ids: Sequence[str]) -> list[pb.LastRecord]:
        """The last record of each producer that the cluster knows. Retries until a node answers.
        Raises FatalIngestError.
        """
        records: list[pb.LastRecord] = []
        for first in range(0, len(producer_ids), PRODUCERS_MAX):
            some = producer_ids[first : first + PRODUCERS_MAX]
            records += await self._ask(pb.LastRecordsRequest(producer_ids=some))
        return records

    async def _ask(self, request: pb.LastRecordsRequest) -> Sequence[pb.LastRecord]:
        encode, decode = pb.LastRecordsRequest.SerializeToString, pb.LastRecordsResponse.FromString
        channels, failures = self.channels(), 0
        while True:
            channel = await self.next_channel(channels)
            call = channel.unary_unary(LAST_RECORDS_PATH, encode, decode)
            headers = self.headers()
            try:
                response = await call(request, timeout=ANSWER_TIMEOUT_S, metadata=headers)
            except grpc.aio.AioRpcError as error:
                reason = reason_of(error)
                if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                    logger.warning("the cluster keeps no bookmarks", reason=reason)
                    self.keeps_bookmarks = False
                    return ()
                if self.is_permanent(error, headers):
                    raise FatalIngestError(reason) from None
                logger.warning("no node reports the last records, retrying", reason=reason)
                await asyncio.sleep(RETRIES.exact_pause_s(failures))
                failures += 1
            else:
                self.keeps_bookmarks = True
                return response.records


def reason_of(error: grpc.aio.AioRpcError) -> str:
    """Why a call has failed, in one line."""
    is_unknown = error.code() is grpc.StatusCode.UNAUTHENTICATED
    hint = f" (restate-ingest reads it from {TOKEN_VARIABLE} or --token-file)" if is_unknown else ""
    return f"{error.code().name}: {error.details()}{hint}"
