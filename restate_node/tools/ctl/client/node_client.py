"""One gRPC connection to one node.

The first call opens the connection, within the connect timeout; every call has the request timeout.
Each failure becomes a `CallFailed` with a reason for operators: gRPC's own texts hide "connection
refused" in three layers, and report a web server on the port as a parsing error.

grpcio has no type information; this module is the only one that touches it.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import grpc.aio

from restate_node.runtime.trust_store import read_pem
from restate_node.tools.ctl.client.address import Address
from restate_node.tools.ctl.errors import (
    CONNECTION_REFUSED,
    UNKNOWN_HOST,
    AnswerTooLarge,
    CallFailed,
    CtlError,
    one_line,
)
from restate_node.tools.ctl.settings import Credentials
from restate_node.types.messages.grpc_methods import (
    COMMAND_HEADER,
    USER_HEADER,
    Request,
    Response,
    StreamMethod,
    UnaryMethod,
)

MESSAGE_BYTES_MAX = 96 * 1024 * 1024
"""The size limit of a response: a metadata object of the largest size, and its envelope."""
COLLECTED_BYTES_MAX = 256 * 1024 * 1024
"""The size limit for all responses of one call together."""

_OPTIONS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.initial_reconnect_backoff_ms", 100),  # a node that is starting is asked again soon
    ("grpc.enable_http_proxy", 0),  # nodes are dialled directly, whatever the shell's proxy is
)
NOT_A_NODE = "no Restate node answers there: use a node's advertised address, by default port 5122"
_CONNECT_TEXTS = {
    r"Failed parsing HTTP/2|http1\.x server|GOAWAY": NOT_A_NODE,
    r"Connection refused": CONNECTION_REFUSED,
    r"Domain name not found|resolving|name resolution|not known": UNKNOWN_HOST,
    r"No such file": "unavailable: there is no such socket",
    r"certificate has expired": "unavailable: its certificate has expired: replace it on the node",
    r"certificate is not yet valid": (
        "unavailable: its certificate is not valid yet: check the clock of this machine"
    ),
    r"CERTIFICATE_EXPIRED": "unavailable: the certificate of --tls-cert has expired",
    r"CERTIFICATE_VERIFY_FAILED": (
        "unavailable: no trusted CA has signed its certificate: name one with --tls-ca"
    ),
    r"Hostname Verification|does not match|Peer name": (
        "unavailable: its certificate is for another name: use an address that it names"
    ),
    r"security handshaker": (
        "unavailable: the files of --tls-ca, --tls-cert or --tls-key are not usable"
    ),
    r"WRONG_VERSION_NUMBER": "unavailable: the port speaks plaintext: use http://",
    r"Socket closed|Connection reset": (
        "unavailable: the connection was closed: the port may require https://, or --tls-cert"
    ),
    r"Permission denied": "unavailable: permission to the socket is denied",
}
_HTTP_STATUS = re.compile(r"Received http2 header with status: (\d+)")
_LAST_ERROR = re.compile(r"last error: [A-Z_]+: (.*)")


@dataclass(frozen=True, slots=True)
class Timeouts:
    """The timeouts for connecting and for each call."""

    connect_ms: int = 3_000
    request_ms: int = 13_000


DEFAULT_TIMEOUTS = Timeouts()
NO_CREDENTIALS = Credentials()


class NodeClient:
    """A gRPC connection to one node's address. The owner must `close` it."""

    def __init__(
        self, address: Address, timeouts: Timeouts, tls: Credentials = NO_CREDENTIALS
    ) -> None:
        """Create a client.

        Raises CtlError if the TLS files for an https:// address are unreadable.
        """
        self.address = address
        self._timeouts = timeouts
        self._secret = tls.secret
        self._headers = tuple(
            (name, quote(text, errors="replace"))
            for name, text in ((USER_HEADER, tls.user), (COMMAND_HEADER, tls.command))
        )
        self._connected = False
        self._connecting = asyncio.Lock()
        self._channel: Any = _channel(address, tls)
        self._tunnel = None
        if address.is_secure:  # Its imports would take a sixth of each command's time.
            from restate_node.tools.ctl.client.tls_tunnel import TlsTunnel

            self._tunnel = TlsTunnel(address, tls)
        self._is_tunnelled = False

    async def call(
        self,
        method: UnaryMethod[Request, Response],
        request: Request,
        timeout_ms: int | None = None,
    ) -> Response:
        """Call a method once. Raises CallFailed."""
        limit_ms = timeout_ms or self._timeouts.request_ms
        async with self._calling(method, request, limit_ms) as call:
            return await call

    async def collect(
        self,
        method: StreamMethod[Request, Response],
        request: Request,
        timeout_ms: int | None = None,
    ) -> list[Response]:
        """All responses of a stream. Raises CallFailed, also if they are too large."""
        found: list[Response] = []
        left = COLLECTED_BYTES_MAX
        async with self._calling(
            method, request, timeout_ms or self._timeouts.request_ms
        ) as stream:
            async for response in stream:
                found.append(response)
                left -= response.ByteSize()
                if left < 0:
                    reason = f"the answer is larger than {COLLECTED_BYTES_MAX} bytes: ask for less"
                    raise AnswerTooLarge(str(self.address), "RESOURCE_EXHAUSTED", reason)
        return found

    async def follow(
        self,
        method: StreamMethod[Request, Response],
        request: Request,
        on_response: Callable[[Response], None],
        timeout_ms: int | None = None,
    ) -> None:
        """Read a stream to its end. The timeout applies to each response. Raises CallFailed."""
        limit_ms = timeout_ms or self._timeouts.request_ms
        try:
            async with self._calling(method, request, None) as stream:
                while True:
                    async with asyncio.timeout(limit_ms / 1000):
                        response = await stream.read()
                    if not isinstance(response, method.response):
                        return  # the library's mark for the end
                    on_response(response)
        except TimeoutError:
            reason = f"no answer for {limit_ms} ms (--request-timeout)"
            raise CallFailed(str(self.address), "DEADLINE_EXCEEDED", reason) from None

    async def close(self) -> None:
        """Ends the connection and the calls on it."""
        await self._channel.close()
        if self._tunnel is not None:
            await self._tunnel.close()

    @asynccontextmanager
    async def _calling(
        self,
        method: UnaryMethod[Request, Any] | StreamMethod[Request, Any],
        request: Request,
        limit_ms: int | None,
    ) -> AsyncGenerator[Any]:
        """Start a call, and cancel it after the block. Errors of gRPC become CallFailed."""
        await self._connect()
        channel = self._channel
        kind = channel.unary_stream if isinstance(method, StreamMethod) else channel.unary_unary
        stub = kind(method.path, method.request.SerializeToString, method.response.FromString)
        call = stub(request, **self._about(method.path, limit_ms))
        try:
            yield call
        except grpc.aio.AioRpcError as error:
            self._connected = False
            status, details = str(error.code().name), str(error.details() or "")
            reason = reason_text(status, details, limit_ms or self._timeouts.request_ms)
            raise CallFailed(str(self.address), status, reason) from None
        finally:
            call.cancel()

    def _about(self, path: str, limit_ms: int | None) -> dict[str, Any]:
        """The gRPC keyword arguments for a call: its timeout and its headers.

        If there is a cluster secret, an authorization header proves knowledge of it.
        """
        about: dict[str, Any] = {} if limit_ms is None else {"timeout": limit_ms / 1000}
        about["metadata"] = self._headers
        if self._secret is not None:
            shown = self._secret.call_header(path, int(time.time()))
            about["metadata"] += (("authorization", shown),)
        return about

    async def _connect(self) -> None:
        """Waits until a call can go out, or until it would fail at once."""
        async with self._connecting:
            if self._connected:
                return
            limit_ms = self._timeouts.connect_ms
            try:
                async with asyncio.timeout(limit_ms / 1000):
                    if not await self._settled():
                        await self._try_tunnel()
            except TimeoutError:
                raise CallFailed(
                    str(self.address),
                    "UNAVAILABLE",
                    f"unavailable: no connection within {limit_ms} ms (--connect-timeout)",
                ) from None
            self._connected = True

    async def _try_tunnel(self) -> None:
        """Retry through a `TlsTunnel`, in case only gRPC's own check of the certificate has
        failed.
        """
        if self._tunnel is None or self._is_tunnelled:
            return
        if (target := await self._tunnel.open()) is not None:
            options = (*_OPTIONS, ("grpc.default_authority", self.address.target))
            failed, self._channel = self._channel, grpc.aio.insecure_channel(target, options)
            self._is_tunnelled = True
            await failed.close()
            await self._settled()

    async def _settled(self) -> bool:
        """Wait until the connection is up (True) or has failed (False).

        After a failure, the next call reports the reason.
        """
        connectivity = grpc.ChannelConnectivity
        while True:
            state = self._channel.get_state(try_to_connect=True)
            if state in (connectivity.READY, connectivity.TRANSIENT_FAILURE):
                return state == connectivity.READY
            await self._channel.wait_for_state_change(state)


def _channel(address: Address, tls: Credentials) -> Any:
    if not address.is_secure:
        return grpc.aio.insecure_channel(address.target, options=_OPTIONS)
    credentials = grpc.ssl_channel_credentials(
        _contents(tls.ca), _contents(tls.key), _contents(tls.certificate)
    )
    options = (*_OPTIONS, ("grpc.default_authority", address.authority))
    return grpc.aio.secure_channel(address.target, credentials, options=options)


def _contents(path: str | None) -> bytes | None:
    try:
        return None if path is None else read_pem(path)
    except OSError as error:
        raise CtlError(f"cannot read {path}: {error.strerror}") from None


def reason_text(status: str, details: str, limit_ms: int) -> str:
    """The message for operators about a gRPC status and its details."""
    details = one_line(details)
    if status == "DEADLINE_EXCEEDED" and (not details or details == "Deadline Exceeded"):
        return f"no answer within {limit_ms} ms (--request-timeout)"
    if _HTTP_STATUS.fullmatch(details):
        return NOT_A_NODE
    if status == "UNAVAILABLE":
        return _unavailable_text(details)
    if status == "UNIMPLEMENTED":
        return "it lacks this command: it is Restate's server, or a node of an older release"
    name = status.lower().replace("_", " ")
    return f"{name}: {details}" if details else name


def _unavailable_text(details: str) -> str:
    """Turn the details of a gRPC UNAVAILABLE error into a message for operators.

    Only the gRPC client's own texts are rewritten. A node's message is passed on.
    """
    from_client = re.match(r"failed to connect|errors resolving|DNS resolution", details, re.I)
    if from_client or "Failed parsing HTTP/2" in details:
        for pattern, text in _CONNECT_TEXTS.items():
            if re.search(pattern, details, re.I):
                return text
        if matched := _LAST_ERROR.search(details):
            details = matched[1]
    return f"unavailable: {details}" if details else "unavailable"
