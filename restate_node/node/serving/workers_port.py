"""The sockets of the port at which workers connect. `node.linking` does the rest."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from restate_node.node.linking.link_guest import LinkGuest
from restate_node.node.linking.port import GUESTS_MAX, STRANGERS_MAX, WorkersPort
from restate_node.node.node import Node
from restate_node.runtime.real.host.open_files import open_files_max
from restate_node.runtime.real.sockets.front import Front, FrontOptions
from restate_node.runtime.real.sockets.front_address import ListenAddress
from restate_node.runtime.real.sockets.tls import TlsPort
from restate_node.runtime.tasks import TaskKind
from restate_node.types.link import MAGIC

FILES_PART: Final = 3
"""Workers may use a third of the open files."""
WRONG_PORT: Final = (
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n\r\n"
    b"this is the port for workers: send calls to the ingress port\n"
)


async def serve_workers(node: Node, address: ListenAddress, tls: TlsPort | None) -> None:
    """Open the port of a node that is ready. Returns when it listens."""
    port = WorkersPort(node, min(GUESTS_MAX, open_files_max() // FILES_PART))
    options = FrontOptions(unidentified_max=STRANGERS_MAX)
    front = Front(address, partial(_accept_link, port), _refuse, options, MAGIC, tls=tls)
    node.tasks.spawn(TaskKind.INGRESS, "workers", port.run())
    node.tasks.spawn(TaskKind.INGRESS, "workers port", front.run())
    await front.started.wait()


def _accept_link(port: WorkersPort, transport: asyncio.Transport, head: bytes) -> asyncio.Protocol:
    link = LinkGuest(port, transport.get_extra_info("peername")[0]).link
    link.attach(transport)
    link.data_received(head.removeprefix(MAGIC))
    return link


def _refuse(transport: asyncio.Transport, _: bytes) -> asyncio.Protocol:
    transport.write(WRONG_PORT)
    transport.close()
    return asyncio.Protocol()
