"""Accepts the links from application processes to an embedded node.

The link of the process that started the node is its standard input. Others use its unix socket.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from pathlib import Path

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.real.sockets.unix_socket import listen_on_path


async def accept_starter(accept: Callable[[], LinkConnection]) -> None:
    """Accept the link of the process that started this node, whose socket is standard input.

    Standard input is then replaced, so that the node's children do not inherit the link.
    """
    starter = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "rb") as nothing:  # noqa: ASYNC230 (no disk is involved)
        os.dup2(nothing.fileno(), 0)
    await asyncio.get_running_loop().connect_accepted_socket(accept, starter)


async def accept_links(path: Path, accept: Callable[[], LinkConnection]) -> asyncio.Server:
    """Accept links on the unix socket `path` until the returned server is closed.

    Raises BindError.
    """
    listening = await listen_on_path(path)
    return await asyncio.get_running_loop().create_unix_server(accept, sock=listening)
