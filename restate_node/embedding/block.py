"""`restate_node.embedded`, and the block within which a process is linked to its node."""

from __future__ import annotations

import atexit
import json
import os
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Any, Final

from restate_node import __version__
from restate_node.embedding.blocking import BlockingNode
from restate_node.embedding.errors import EmbeddingError
from restate_node.embedding.node import EmbeddedNode
from restate_node.embedding.opening import Opening
from restate_node.embedding.sigterm import OrderlyEnd
from restate_node.embedding.sources import source_digests
from restate_node.runtime.asgi_calls import why_no_application
from restate_node.types.embedding import Joining, NodeWishes

PORTS: Final = range(1, 65536)


def embedded(
    app: Any,
    directory: str | os.PathLike[str] = "restate-data",
    *,
    page: int | None = None,
    ingress: int | None = None,
    config: str | os.PathLike[str] | Mapping[str, Any] | None = None,
) -> Embedding:
    """Run the handlers of `app`, which `restate.app` returns, on a node that keeps its data in
    `directory`. The first process that needs the node starts it, and it ends after the last one.

        async with restate_node.embedded(app, "restate-data") as node:
            await node.client.workflow_send(run, "4711", order)

    Without asyncio, use `with`, or `start()`. The node opens no TCP port, except on loopback `page`
    for the web page and the admin API, and `ingress` for HTTP clients. `config` has other options
    of a node: the path of a TOML file, or its content as a mapping. Raises EmbeddingError.
    """
    if (reason := why_no_application(app)) is not None:
        raise EmbeddingError(reason)
    for name, port in (("page", page), ("ingress", ingress)):
        if port is not None and (type(port) is not int or port not in PORTS):
            raise EmbeddingError(f"{name}={port!r} is not a port: give a number from 1 to 65535")
    wishes = NodeWishes(page, ingress, _portable(config))
    joining = Joining(__version__, wishes, time.time_ns(), source_digests(app))
    return Embedding(Opening(app, Path(directory).resolve(), joining))


def _portable(config: str | os.PathLike[str] | Mapping[str, Any] | None) -> Any:
    """The configuration as JSON can carry it."""
    if not isinstance(config, Mapping):
        return config and os.path.abspath(config)
    try:
        return json.loads(json.dumps(dict(config), default=os.fspath))
    except (TypeError, ValueError):
        raise EmbeddingError(
            "config has a value that TOML lacks: use text, numbers, booleans, lists and dicts"
        ) from None


class Embedding:
    """A context manager, with or without `async`. Entering it raises EmbeddingError."""

    def __init__(self, opening: Opening) -> None:
        self._opening = opening
        self._blocks: list[AsyncExitStack] = []
        self._blocking_blocks: list[ExitStack] = []

    async def __aenter__(self) -> EmbeddedNode:
        async with AsyncExitStack() as block:
            end = OrderlyEnd()
            block.enter_context(end.handling())
            end.link, node = await block.enter_async_context(self._opening.opened())
            end.keep()
            self._blocks.append(block.pop_all())
        return node

    async def __aexit__(self, *_: object) -> None:
        await self._blocks.pop().aclose()

    def __enter__(self) -> BlockingNode:
        with ExitStack() as block:
            end, node = OrderlyEnd(), BlockingNode(self._opening)
            block.enter_context(end.handling())
            block.callback(node.close)
            end.link = node.thread().link
            self._blocking_blocks.append(block.pop_all())
        return node

    def __exit__(self, *_: object) -> None:
        self._blocking_blocks.pop().close()

    def start(self) -> BlockingNode:
        """Enter the blocking form until the program ends, or until `close` of the result."""
        node = self.__enter__()
        atexit.register(self.__exit__)
        return node
