"""The services of users, as seen by a node: HTTP exchanges whose two directions are independent.

Where a service is a function on AWS Lambda, an exchange is one call of it, and behaves like
HTTP/1.1.

An invocation is one exchange. Over HTTP/2 both sides talk whenever they like until both have
finished; over HTTP/1.1 the request is sent whole before the response is read. The caller does not
need to know which: it opens, sends, finishes, receives.

    open ─▶ send… ─▶ finish          each way ends on its own
       └──▶ response ─▶ receive… ─▶ b""
       ├──▶ release when nothing more is wanted: both sides end in order
       └──▶ abort at any moment: RST_STREAM on HTTP/2, a closed connection on HTTP/1.1

Two errors, because the caller must know one thing: may the service have begun to work?

    ServiceUnreachable   no byte of the request was processed; safe to repeat as it is
    ExchangeBroken       it may have been processed, in part or whole

A port with two implementations that pass one contract suite: `runtime.real.services.transport`,
with `runtime.real.services.lambda_transport` behind it for functions, and
`runtime.simulated.services`.

Invariants
    1. Memory is bounded: what a service sends ahead of `receive` stays within its flow-control
       window, what `send` took and the service did not is seen by `drained`.
    2. `response` is answered or raises, `receive` ends with b"" or raises, and after an error each
       call raises the same one again.
    3. Every exchange needs `release` or `abort` in the end; neither blocks, both are harmless
       after the end of both directions. Servers count resets and throw out who sends many (nghttp2,
       hence Node.js: 33 a second): `abort` is for what went wrong.
"""

from __future__ import annotations

from collections.abc import Awaitable
from dataclasses import dataclass
from enum import Enum
from typing import Final, Protocol, TypeAlias

import msgspec

from restate_node.runtime.service_addresses import without_credentials
from restate_node.types.execution import schema as registered

Headers: TypeAlias = tuple[tuple[str, str], ...]
"""HTTP headers, in the order of the wire. Names are in lower case, and may occur more than once."""

BEFORE_HTTP_2: Final = "before it spoke HTTP/2"
"""The text in an error's detail that shows that a connection has ended before the peer's
settings."""


class HttpVersion(Enum):
    """Which HTTP to speak to a service."""

    HTTP_1_1 = "HTTP/1.1"
    HTTP_2 = "HTTP/2.0"
    """HTTP/2: with prior knowledge over `http://`, and as the only offer of ALPN over
    `https://`."""
    NEGOTIATED = "negotiated"
    """HTTP/2 with prior knowledge over `http://`; over `https://` what ALPN agrees on."""


class EndpointAddress(msgspec.Struct, frozen=True, cache_hash=True):
    """Where a deployment answers, `http(s)://host[:port][/prefix]` or the ARN of a function, and
    how to speak to it.
    """

    uri: str
    http_version: HttpVersion = HttpVersion.NEGOTIATED
    assume_role_arn: str | None = None
    """The role with which a function is called; None uses the node's own permissions."""
    unpacks_zstd: bool = False
    """Whether the function takes compressed requests, and may compress its responses."""
    is_for_checks: bool = False
    """Whether the exchanges are for checks of code, and so share no connection with calls."""


def address_of(deployment: registered.Deployment) -> EndpointAddress:
    """Where and how a registered deployment is called."""
    is_old = deployment.http_version is registered.HttpVersion.HTTP_11
    version = HttpVersion.HTTP_1_1 if is_old else HttpVersion.NEGOTIATED
    unpacks_zstd = deployment.compression is registered.Compression.ZSTD
    return EndpointAddress(deployment.uri, version, deployment.assume_role_arn, unpacks_zstd)


class DispatchInfo(msgspec.Struct, frozen=True):
    """The facts by which the worker pool dispatches an attempt whose steps may outlive it."""

    partition: int
    epoch: int
    holder: str = ""
    """The process with a lease on the invocation. No other may get the attempt."""
    is_suspect: bool = False
    """Whether a worker has crashed during an earlier attempt."""
    is_isolated: bool = False
    """Whether the attempt needs a worker that runs no other suspect of a crash."""
    has_waited: bool = False
    """Whether the attempt has had its turn once, so that it goes to the front of the queue."""
    is_cancelled: bool = False
    """The invocation is cancelled. Its attempt probably needs no thread, and so does not wait
    behind its handler's backlog.
    """
    is_resumed: bool = False
    """Whether the invocation has begun earlier. Such attempts take turns with the oldest ones."""
    is_throttled: bool = False
    """Whether the attempt waits for `invocation-throttling`, also if it is cancelled."""


class RequestHead(msgspec.Struct, frozen=True):
    """The head of a request. `path` begins with `/` and is below the prefix of the address."""

    method: str
    path: str
    headers: Headers = ()
    key: str = ""
    """The key of the called object, if there is one. The signature covers it."""
    dispatch: DispatchInfo | None = None
    groups: frozenset[int] = frozenset()
    """The groups of an attempt on a worker, for `SlotReservation.holds_back`."""


class ResponseHead(msgspec.Struct, frozen=True):
    """The head of a response. Any status is an answer, not an error."""

    status: int
    headers: Headers
    http_version: HttpVersion

    def header(self, name: str) -> str | None:
        """First value under a lower-case name."""
        for key, value in self.headers:
            if key == name:
                return value
        return None


# ---------------------------------------------------------------- errors


class FailureCause(Enum):
    """What went wrong, for metrics and for choosing a wording."""

    BAD_ADDRESS = "bad address"
    FORBIDDEN = "forbidden address"
    NAME = "name resolution"
    REFUSED = "refused"
    TIMEOUT = "timeout"
    TLS = "tls"
    OVERLOADED = "too many exchanges"
    GOAWAY = "goaway"
    RESET = "reset"
    CLOSED = "connection closed"
    PROTOCOL = "protocol violation"
    TOO_LARGE = "too large"
    DENIED = "not allowed"
    BUSY = "busy"
    """The service is busy. A retry may succeed."""
    FAILED = "the function failed"
    ABORTED = "aborted"
    LEFT = "left"
    """The worker has left in order. The attempt may begin again at once, and it is no failure."""
    DECLINED = "declined"
    """The worker runs no step of the invocation, and any worker may get the next attempt."""
    DISCONNECTED = "disconnected"
    """The link of a worker with leases is lost. It has crashed, unless it reconnects in time."""
    DISCONNECTED_SHARED = "disconnected with several suspects"
    """The link of a worker was lost while it ran several invocations that are suspected of crashing
    workers."""
    NOT_EMBEDDED = "not embedded"
    """The deployment belongs to an embedded application, but this node is not embedded."""


class ServiceError(Exception):
    """An exchange failed. The message is one line and names the address and the cause."""

    def __init__(self, address: EndpointAddress, cause: FailureCause, detail: str) -> None:
        super().__init__(f"{without_credentials(address.uri)}: {detail}")
        self.address = address
        self.cause = cause
        self.detail = detail


class ServiceUnreachable(ServiceError):
    """The service did not get the request, or says it did not process it. A retry is safe."""


class ExchangeBroken(ServiceError):
    """The exchange ended early; the service may have worked on it."""


# ---------------------------------------------------------------- the port


class Exchange(Protocol):
    """One request and its response. One task sends, one (the same or another) receives."""

    def send(self, data: bytes) -> None:
        """Queue bytes of the request body. This MUST NOT be called after `finish`.

        Bytes queued in one turn of the loop are sent together. Once the exchange has ended for any
        reason, the bytes are dropped, and `receive` tells why.
        """
        ...

    @property
    def unsent_bytes(self) -> int:
        """The number of bytes that `send` has queued and the peer's flow control holds back."""
        ...

    async def drained(self) -> None:
        """Wait until the send buffer is below its low-water mark or the exchange is over.

        Over HTTP, a refusal also ends the wait. Cancellation-safe; never raises an error of the
        exchange.
        """
        ...

    def finish(self) -> None:
        """End the request body, once what is queued has left. Idempotent."""
        ...

    async def response(self) -> ResponseHead:
        """The head of the response. Raises ServiceUnreachable or ExchangeBroken.

        Cancellation-safe, may be awaited again. Over HTTP/1.1 it may only come after `finish`.
        """
        ...

    async def receive(self) -> bytes:
        """The next bytes of the response body, or b"" at its end. It first waits for the head.

        Raises ServiceUnreachable or ExchangeBroken. Reading bytes lets the peer send as many more.
        Cancellation-safe: no byte is lost.
        """
        ...

    def release(self) -> None:
        """End the exchange: `finish`, and drop the rest of the response. If the response does not
        end soon, the exchange is aborted. Idempotent; only `abort` may follow.
        """
        ...

    def abort(self) -> None:
        """Tell the peer to stop (RST_STREAM CANCEL) and forget the exchange. Idempotent.

        A response that is complete stays complete.
        """
        ...


class ServiceTransport(Protocol):
    """Exchanges with services; connections are pooled below it."""

    def open(self, address: EndpointAddress, head: RequestHead) -> Awaitable[Exchange]:
        """Begin an exchange, and return once a connection has capacity for it.

        It adds the cluster's identity headers, signed over `head.path`. Raises ServiceUnreachable.
        Cancellation-safe: a cancelled call has sent nothing.
        """
        ...

    async def close(self) -> None:
        """Abort what is running and close all connections."""
        ...


@dataclass(frozen=True, slots=True)
class BufferedResponse:
    """A response that was read to its end."""

    head: ResponseHead
    body: bytes


async def fetch(
    transport: ServiceTransport,
    address: EndpointAddress,
    head: RequestHead,
    body: bytes = b"",
    *,
    body_bytes_max: int,
) -> BufferedResponse:
    """Send one request, and read its whole response. For small ones, such as discovery.

    Raises ServiceUnreachable or ExchangeBroken, the latter also for a body above `body_bytes_max`.
    The caller must set a timeout; cancellation aborts the exchange.
    """
    exchange = await transport.open(address, head)
    try:
        if body:
            exchange.send(body)
        exchange.finish()
        response = await exchange.response()
        pieces: list[bytes] = []
        length = 0
        while piece := await exchange.receive():
            length += len(piece)
            if length > body_bytes_max:
                detail = f"response is larger than the {body_bytes_max} bytes allowed"
                raise ExchangeBroken(address, FailureCause.TOO_LARGE, detail)
            pieces.append(piece)
        return BufferedResponse(response, b"".join(pieces))
    finally:
        exchange.abort()
