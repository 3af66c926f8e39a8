"""The sockets of the port at which workers connect. `node.worker_gateway` does the rest.

first bytes ─┬─ `MAGIC`               ─▶ a link
             ├─ SETTINGS of HTTP/2    ─▶ a tunnel: the worker is the server, and speaks first
             ├─ none for a second     ─▶ a tunnel whose worker waits for the node, as Go's does
             ├─ GET                   ─▶ a link within a WebSocket, if it is that upgrade
             └─ anything else         ─▶ one line that names the right port
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from restate_node.node.node import Node
from restate_node.node.worker_gateway.link_handler import LinkHandler
from restate_node.node.worker_gateway.port import CLIENTS_MAX, UNAUTHENTICATED_MAX, WorkersPort
from restate_node.node.worker_gateway.tunnel_handler import TunnelContext, TunnelHandler
from restate_node.runtime.asgi import Scope
from restate_node.runtime.link.websocket import WebSocketPipe
from restate_node.runtime.real.host.open_files import open_files_max
from restate_node.runtime.real.http.http2_codes import ErrorCode, FrameType
from restate_node.runtime.real.services.http2_client import PREFACE
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.real.sockets.port_multiplexer import MultiplexerOptions, PortMultiplexer
from restate_node.runtime.real.sockets.tls import ServerTls
from restate_node.runtime.task_center import TaskKind
from restate_node.types.workers.link import MAGIC

SPEAK_FIRST_AFTER_MS: Final = 1000
FILES_PART: Final = 3
"""Divides the limit of open files: workers may use a third of them."""
WRONG_PORT: Final = b"this is the port for workers: send calls to the ingress port\n"


async def serve_workers(node: Node, address: ListenAddress, tls: ServerTls | None) -> None:
    """Open the port of a node that is ready. Returns when it listens."""
    port = WorkersPort(node, min(CLIENTS_MAX, open_files_max() // FILES_PART))
    options = MultiplexerOptions(UNAUTHENTICATED_MAX, speak_first_after_ms=SPEAK_FIRST_AFTER_MS)
    accept_link = partial(_accept_link, port)
    accept_other = partial(_accept_other, TunnelContext(port))
    multiplexer = PortMultiplexer(
        address, accept_link, accept_other, options, MAGIC, tls=tls, on_lost=port.log_early_end
    )
    node.tasks.spawn(TaskKind.INGRESS, "workers", port.run(multiplexer.listening()))
    await multiplexer.started.wait()


def _accept_link(port: WorkersPort, transport: asyncio.Transport, head: bytes) -> asyncio.Protocol:
    link = LinkHandler(port, transport.get_extra_info("peername")[0]).link
    link.attach(transport)
    link.data_received(head.removeprefix(MAGIC))
    return link


def _accept_other(
    tunnels: TunnelContext, transport: asyncio.Transport, head: bytes
) -> asyncio.Protocol:
    if head.startswith(b"GET "):
        client, server = map(transport.get_extra_info, ("peername", "sockname"))

        def upgrade() -> Scope:
            return {"client": client, "server": server, "headers": pipe.headers}

        link = LinkHandler(tunnels.port, client[0], upgrade).link
        pipe = WebSocketPipe(transport, link, _wrong_port(head))
        pipe.data_received(head)
        return pipe
    if head and (head[0] != 0 or head[3] != FrameType.SETTINGS):
        tunnels.port.log_early_end(transport.get_extra_info("peername")[0], "it is no worker")
        transport.write(_wrong_port(head))
        transport.close()
        return asyncio.Protocol()
    tunnel = TunnelHandler(tunnels, transport.get_extra_info("peername")[0]).tunnel
    tunnel.connection_made(transport)
    tunnel.data_received(head)
    return tunnel


def _wrong_port(head: bytes) -> bytes:
    if not head.startswith(PREFACE[: len(MAGIC)]):
        fields = b"connection: close\r\ncontent-type: text/plain\r\n"
        return b"HTTP/1.1 400 Bad Request\r\n" + fields + b"\r\n" + WRONG_PORT
    goaway = bytes(4) + ErrorCode.REFUSED_STREAM.to_bytes(4) + WRONG_PORT
    return _frame(FrameType.SETTINGS, b"") + _frame(FrameType.GOAWAY, goaway)


def _frame(kind: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind]) + bytes(5) + payload
