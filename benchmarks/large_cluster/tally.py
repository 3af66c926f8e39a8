"""Counts what simulated nodes send, write to the metadata store, and spend on decisions."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Final

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.roles.admin.controller.driver import Controller
from restate_node.runtime.simulated.connection import SimConnection
from restate_node.runtime.simulated.patching import Original, Patch, around
from restate_node.types.cluster.metadata_kv import VersionedValue
from restate_node.wire.frames import FrameKind, MalformedFrame, decode_frame
from restate_node.wire.rpc_catalog import METHODS

_NAMES: Final = {method.number: method.request.__name__ for method in METHODS}
HANDSHAKE: Final = "handshake"


@dataclass(slots=True)
class Counts:
    """What the whole cluster did in one phase. A reply counts for the name of its request."""

    messages: Counter[str] = field(default_factory=Counter[str])
    sent_bytes: Counter[str] = field(default_factory=Counter[str])
    bytes_by_host: Counter[str] = field(default_factory=Counter[str])
    writes: int = 0
    """To the metadata store, also those that lose their compare-and-swap."""
    written_bytes: int = 0
    decisions: list[float] = field(default_factory=list[float])
    """The seconds of the thread's CPU time for each decision of the controller."""


class Tally:
    """Adds to `counts`, which the caller replaces when a phase begins."""

    def __init__(self) -> None:
        self.counts = Counts()
        self.object_bytes: dict[str, int] = {}
        """The size of each object in the metadata store, by its key."""
        self._asked: dict[tuple[SimConnection, int], str] = {}

    def patches(self) -> list[Patch]:
        return [
            around(SimConnection, "send", self._send),
            around(MetadataClient, "put", self._put),
            around(Controller, "_decide", self._decide),
        ]

    def _send(self, send: Original, connection: SimConnection, frame: bytes) -> None:
        name = self._name(connection, frame)
        self.counts.messages[name] += 1
        self.counts.sent_bytes[name] += len(frame)
        self.counts.bytes_by_host[connection.me.host] += len(frame)
        send(connection, frame)

    def _name(self, connection: SimConnection, data: bytes) -> str:
        try:
            frame = decode_frame(data)
        except MalformedFrame:
            return HANDSHAKE
        if frame.kind == FrameKind.REPLY:
            return self._asked.pop((connection.twin, frame.rpc_id), HANDSHAKE)
        if frame.rpc_id:
            self._asked[connection, frame.rpc_id] = _NAMES[frame.code]
        return _NAMES[frame.code]

    async def _put(
        self,
        put: Original,
        client: MetadataClient,
        key: str,
        value: VersionedValue,
        *others: Any,
        **named: Any,
    ) -> None:
        self.counts.writes += 1
        self.counts.written_bytes += len(value.data)
        await put(client, key, value, *others, **named)
        self.object_bytes[key] = len(value.data)

    def _decide(self, decide: Original, controller: Controller) -> Any:
        began = time.thread_time()
        decided = decide(controller)
        self.counts.decisions.append(time.thread_time() - began)
        return decided
