"""Accepts the links of an embedded node: the starter's as standard input, others at its socket."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from pathlib import Path

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.real.sockets.unix_socket import listen_on_path


async def accept_starter(accept: Callable[[], LinkConnection]) -> None:
    """Take the link from standard input, which the node's children then do not inherit."""
    starter = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "rb") as nothing:  # noqa: ASYNC230 (no disk is involved)
        os.dup2(nothing.fileno(), 0)
    await asyncio.get_running_loop().connect_accepted_socket(accept, starter)


async def accept_links(path: Path, accept: Callable[[], LinkConnection]) -> asyncio.Server:
    """Listen until the result is closed. Raises BindError."""
    listening = await listen_on_path(path)
    return await asyncio.get_running_loop().create_unix_server(accept, sock=listening)
