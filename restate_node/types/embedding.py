"""What an application and its embedded node agree on: files, requests and options.

    DIRECTORY/embedded/              the data directory of an ordinary node with that name
                       link.sock     for the processes of the application
                       fabric.sock   for restatectl
                       start.lock    held from before the start of the node until its end
                       node.log      what the node could not send to an application

Where the path of a socket would be too long, the file is a symbolic link to the socket.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

NODE_NAME: Final = "embedded"
"""Not the name of the host, which changes with each container."""
LINK_SOCKET: Final = "link.sock"
FABRIC_SOCKET: Final = "fabric.sock"
START_LOCK: Final = "start.lock"
LOG_FILE: Final = "node.log"

APPLICATION_URI: Final = "embedded://application"
"""The address of the deployment whose handlers the linked processes run."""

JOIN: Final = "link:join"
"""The first request of a process, with a `Joining`. The answer is 200 with the node's process id,
`STOPPING`, or `REFUSED` with the reason. It MUST NOT change: releases recognize each other by it.
"""
STOPPING: Final = 503
REFUSED: Final = 409
LEAVE: Final = "link:leave"
"""The process wants no further attempts. Answered when its attempts have ended."""
IDLE: Final = "link:idle"
"""Answered when all invocations are completed or paused."""
LOG: Final = "link:log"
"""The answer has no end: the node's log, as lines of JSON. Other paths are those of the ingress."""

CHECK_HEADER: Final = "x-restate-replay-check"
"""That of `execution.replays`, whose imports an application must not load."""
TICKET_HEADER: Final = "x-restate-ticket"
"""Random bytes in hexadecimal digits. Calls with the same ticket are one invocation."""
TICKET_BYTES: Final = 26
SERIES_BYTES: Final = 2
"""The beginning of a ticket. It chooses the partition of a call that may run on any."""


@dataclass(frozen=True, slots=True)
class NodeWishes:
    """The arguments of `restate_node.embedded` that configure the node."""

    page: int | None = None
    ingress: int | None = None
    config: str | dict[str, Any] | None = None
    """The absolute path of a TOML file, or its content."""


@dataclass(frozen=True, slots=True)
class Joining:
    """How a process introduces itself."""

    release: str
    wishes: NodeWishes
    began_ns: int
    """When the process has loaded its code. The newest code runs the handlers."""
    sources: dict[str, str]
    """A digest of each loaded module of the application."""
