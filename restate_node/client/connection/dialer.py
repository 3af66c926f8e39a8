"""The interface through which `reconnecting_client` opens its links to a node."""

from __future__ import annotations

import json
from collections.abc import Coroutine
from dataclasses import asdict
from typing import Any, Protocol

from restate_node.client.errors import ConfigurationError, TransientConnectError
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import LinkResponse
from restate_node.runtime.terminal import visible
from restate_node.types.workers.link import NOT_NOW


class DialerCallbacks(Protocol):
    """The methods of `ReconnectingClient` that a dialer calls."""

    def new_link(self) -> LinkConnection: ...

    def spawn(self, activity: Coroutine[Any, Any, None]) -> object: ...


class Dialer(Protocol):
    """Opens links to one node, or to the nodes of one cluster."""

    connect_timeout_s: float
    """How long `embedded` or `connect` tries to join before it raises."""
    reconnect_timeout_s: float
    """How long calls wait for a new link before they raise."""
    takes_attempts_back: bool
    """Whether the nodes take an attempt back when this process's loop is blocked."""

    @property
    def pause_s(self) -> float:
        """The pause between two tries to join."""
        ...

    async def join(self, owner: DialerCallbacks) -> tuple[LinkConnection, int]:
        """Open a link that a node has admitted, and return it with the node's process id.

        Raises TransientConnectError, EmbeddingError.
        """
        ...

    async def watch(self, link: LinkConnection) -> None:
        """Keep the link usable, and close it when it is not. Cancelled when the link ends."""
        ...

    def report_loss(self, reason: str | None) -> None:
        """Log that a link is lost. With a `reason`, log why reconnecting still fails."""
        ...

    def report_return(self) -> None:
        """Log that a new link has taken the place of a lost one."""
        ...


def encoded(document: Any) -> bytes:
    """Encode a dataclass of `types.workers.link` as the body of a request."""
    return json.dumps(asdict(document)).encode()


def accepted(answer: LinkResponse) -> dict[str, Any]:
    """Parse the answer to `JOIN` or `SERVE`. Raises TransientConnectError, EmbeddingError."""
    if answer.status == 200:
        return json.loads(answer.body)
    raise (TransientConnectError if answer.status == NOT_NOW else ConfigurationError)(
        visible(answer.text)
    )
