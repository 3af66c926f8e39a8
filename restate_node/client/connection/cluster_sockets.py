"""Opens the socket for a link to a cluster. All functions block; `cluster_dialer` calls them.

    TCP, or CONNECT at `HTTPS_PROXY` ─▶ TLS ─┬─ `MAGIC` and a ping ─▶ a pong: a plain link
                                             └─ else, or with a path: a WebSocket upgrade

Invariant: the token is sent only after a node has answered. A reverse proxy would take a join for a
malformed request, and write it into its access log.
"""

from __future__ import annotations

import socket
import ssl
from base64 import b64encode
from collections.abc import Callable
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies_environment, proxy_bypass

from restate_node.client.connection.connect_options import PORTS, ConnectOptions, NodeAddress
from restate_node.client.errors import ConfigurationError, TransientConnectError
from restate_node.installation import Extra
from restate_node.runtime.link.connection import FRAME_HEAD, HEAD_BYTES
from restate_node.runtime.link.stream import FrameKind
from restate_node.runtime.service_addresses import needs_no_proxy
from restate_node.runtime.terminal import visible
from restate_node.types.workers.link import MAGIC
from restate_node.version import __version__

if TYPE_CHECKING:
    from restate_node.runtime.link.websocket import WebSocket

CONNECT_S_MAX: Final = 3.0
ANSWER_S_MAX: Final = 5.0
READ_BYTES: Final = 64 * 1024
_END_OF_HEAD: Final = b"\r\n\r\n"
"""Ends the probe, so that an HTTP server that waits for a whole line answers at once."""
_PROBE: Final = MAGIC + FRAME_HEAD.pack(FrameKind.PING, 0, len(_END_OF_HEAD)) + _END_OF_HEAD
_PONG: Final = FRAME_HEAD.pack(FrameKind.PONG, 0, 0)
_TRANSIENT: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS, *range(500, 600))
RETRY_AFTER_S_MAX: Final = 300.0
_PAUSES_S: Final[dict[int | None, float]] = {
    HTTPStatus.TOO_MANY_REQUESTS: 3.0,
    HTTPStatus.PROXY_AUTHENTICATION_REQUIRED: 60.0,  # Wrong passwords can lock an account.
}
"""The pause after a refusal without `Retry-After`, by HTTP status."""

Route: TypeAlias = Callable[[], socket.socket]
"""Opens a TCP connection. Raises OSError, TransientConnectError."""


def direct_route(target: tuple[Any, ...]) -> Route:
    """The route that connects directly to one result of `getaddrinfo`."""

    def connect() -> socket.socket:
        family, kind, protocol, _, numeric = target
        with socket.socket(family, kind, protocol) as plain:
            plain.settimeout(CONNECT_S_MAX)
            plain.connect(numeric)
            return plain.dup()

    return connect


def proxy_route(address: NodeAddress) -> Route | None:
    """The route that `HTTPS_PROXY` and `NO_PROXY` name, if any."""
    proxy = getproxies_environment().get("https")
    if not address.has_tls or not proxy:
        return None
    if needs_no_proxy(address.host, ()) or proxy_bypass(address.authority):
        return None
    return partial(_tunnel, proxy if "://" in proxy else f"http://{proxy}", address)


def _tunnel(proxy: str, address: NodeAddress) -> socket.socket:
    """Open a CONNECT tunnel. No error shows the proxy's URL, which may have a password."""
    wait_s = 0.0
    try:
        url = urlsplit(proxy)
        if url.scheme != "http" or not url.hostname:
            raise ValueError
        headers = {"Host": address.authority, "User-Agent": f"restate-node/{__version__}"}
        if url.username is not None:
            credentials = unquote(f"{url.username}:{url.password or ''}").encode()
            headers["Proxy-Authorization"] = f"Basic {b64encode(credentials).decode()}"
        with closing(
            HTTPConnection(url.hostname, url.port or PORTS["http"], CONNECT_S_MAX)
        ) as http:
            http.request("CONNECT", address.authority, headers=headers)
            with http.sock.dup() as tunnel, http.getresponse() as response:
                if response.status != HTTPStatus.OK:
                    wait_s = retry_after_s(response.status, response.getheader("retry-after", ""))
                    raise HTTPException(f"HTTP {response.status}")
                return tunnel.dup()
    except ValueError:
        raise TransientConnectError(
            "HTTPS_PROXY cannot be used: write it as http://proxy.internal:3128"
        ) from None
    except (OSError, HTTPException) as error:
        raise TransientConnectError(
            f"cannot reach {address} through HTTPS_PROXY ({visible(str(error).strip())}): "
            "check the proxy, or list the host in NO_PROXY",
            wait_s,
        ) from None


def retry_after_s(status: int | None, header: str) -> float:
    """How long to wait before a retry after this HTTP status.

    `header` is the response's `Retry-After`: seconds, a date, or empty.
    """
    try:
        if header.isdecimal():
            seconds = float(header)
        else:
            seconds = (parsedate_to_datetime(header) - datetime.now(UTC)).total_seconds()
    except (ValueError, TypeError, OverflowError):
        return _PAUSES_S.get(status, 0.0)
    return min(max(seconds, 0.0), RETRY_AFTER_S_MAX)


def open_socket(
    address: NodeAddress, route: Route, access: ConnectOptions, *, is_patient: bool
) -> tuple[socket.socket, WebSocket | None]:
    """Open a connection that is ready for the join request.

    Raises TransientConnectError, ConfigurationError. With `is_patient`, a refused WebSocket upgrade
    counts as a temporary outage: some proxies answer 404 while they have no backend.
    """
    answer = b""
    if not address.path:
        with ExitStack() as unless_used:
            connected = unless_used.enter_context(_connect(address, route, access))
            if (answer := _probe(connected, address)) == _PONG:
                unless_used.pop_all()
                return connected, None
    if (reason := Extra.WEBSOCKET.why_missing("a reverse proxy")) is not None:
        if not (answer or address.path):
            raise unanswered(address)
        raise ConfigurationError(f"{address} takes no plain link: {_check(address)}; {reason}")
    with ExitStack() as unless_used:
        connected = unless_used.enter_context(_connect(address, route, access))
        websocket = _upgrade(connected, address, is_patient=is_patient)
        unless_used.pop_all()
        return connected, websocket


def unanswered(address: NodeAddress) -> TransientConnectError:
    return TransientConnectError(
        f"{address} does not answer the join: if its node is not stopping, {_check(address)}"
    )


def _check(address: NodeAddress) -> str:
    check = "check that this is the workers.bind-port of a node"
    return check if address.has_tls else f"{check}, and write https:// if it has TLS"


def _probe(connected: socket.socket, address: NodeAddress) -> bytes:
    """Send the probe, and return the first bytes of the answer: empty if the peer closes."""
    answer = b""
    try:
        connected.sendall(_PROBE)
        while len(answer) < HEAD_BYTES and (data := connected.recv(HEAD_BYTES - len(answer))):
            answer += data
    except TimeoutError:
        raise unanswered(address) from None
    except OSError:
        pass
    return answer


def _upgrade(connected: socket.socket, address: NodeAddress, *, is_patient: bool) -> WebSocket:
    from restate_node.runtime.link.websocket import WebSocket, WebSocketError

    websocket = WebSocket(is_client=True)
    try:
        connected.sendall(websocket.upgrade_request(address.host_header, f"{address.path}/"))
        while not websocket.is_upgraded and (data := connected.recv(READ_BYTES)):
            websocket.decode(data, connected.sendall)
    except WebSocketError as error:
        text = (
            f"{address} refuses the WebSocket upgrade ({error}): {_check(address)}; a reverse "
            "proxy must forward upgrades at this path to a running node"
        )
        if not (is_patient or error.status in _TRANSIENT):
            raise ConfigurationError(text) from None
        raise TransientConnectError(text, retry_after_s(error.status, error.retry_after)) from None
    except OSError:
        pass
    if not websocket.is_upgraded:
        raise unanswered(address)
    return websocket


def _connect(address: NodeAddress, route: Route, access: ConnectOptions) -> socket.socket:
    context = access.tls_context() if address.has_tls else None
    try:
        with route() as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if context is None:
                connected = plain.dup()
            else:
                connected = context.wrap_socket(plain, server_hostname=address.host)
    except ssl.SSLCertVerificationError as error:
        raise ConfigurationError(
            f"the certificate of {address} is not trusted ({error.verify_message}): use a name "
            "that it has, and give its CA as ca_file="
        ) from None
    except OSError as error:
        if isinstance(error, ssl.SSLError) and error.reason == "WRONG_VERSION_NUMBER":
            text = f"{address} does not use TLS: write http://, or set workers.tls-mode at the node"
            raise ConfigurationError(text) from None
        raise TransientConnectError(
            f"cannot reach {address} ({error.strerror or error}): check that a node runs there, "
            "with workers.bind-port, and with tokens if it is on another machine"
        ) from None
    connected.settimeout(ANSWER_S_MAX)
    return connected
