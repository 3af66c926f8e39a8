"""Messages about connected workers: which node has which, and the bytes of relayed attempts.

Nodes send them only once a worker has connected, which needs `Feature.CONNECTED_WORKERS`.
"""

from __future__ import annotations

import msgspec


class WorkerGroup(msgspec.Struct, frozen=True, array_like=True):
    """The workers of one node that serve the same services of one deployment."""

    uri: str
    services: frozenset[str]
    count: int


class WorkersHere(msgspec.Struct, frozen=True, array_like=True):
    """All workers of the sender. It replaces the sender's former message."""

    groups: tuple[WorkerGroup, ...]


class PipeBytes(msgspec.Struct, frozen=True, array_like=True):
    """The next bytes of a pipe between two nodes. One-way."""

    pipe: int
    """Positive if the sender has opened the pipe. The other side knows it by the negative."""
    number: int
    """How many of these messages came before. A gap closes the pipe."""
    data: bytes


class CheckPipe(msgspec.Struct, frozen=True, array_like=True):
    """Fails unless the pipe is open, and has got so many messages. The first one opens it."""

    pipe: int
    sent: int
    is_first: bool


class ClosePipe(msgspec.Struct, frozen=True, array_like=True):
    """One-way. If it is lost, the next check fails."""

    pipe: int


class Noted(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `WorkersHere` and to `CheckPipe`."""
