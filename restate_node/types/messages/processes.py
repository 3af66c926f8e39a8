"""Messages between the main process of a node and its ingress processes or further members.

Both always run the same release, so these messages may change freely.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from restate_node.types.ids import GenerationalNodeId, PlainNodeId, Version
from restate_node.types.messages.gossip import Leadership
from restate_node.types.metadata import MetadataKind, MetadataVersions

SeriesName: TypeAlias = tuple[str | int, ...]
"""The name of a metric, followed by the values of its labels."""


class UpdateView(msgspec.Struct, frozen=True, array_like=True):
    """All that an ingress needs to know about its node and the cluster."""

    me: GenerationalNodeId
    metadata: dict[MetadataKind, bytes]
    """The objects of which the process has not confirmed the newest version."""
    alive: list[GenerationalNodeId]
    leaders: list[Leadership]
    full_disks: dict[PlainNodeId, float]
    no_room: str | None
    """Why the node takes no new work."""
    cut_off: str | None
    """Why clients should use another node."""
    detours: dict[PlainNodeId, PlainNodeId]
    """The third node for each peer whose link is broken."""
    clock_origin_ms: float
    """The time of the cluster at which the monotonic clock of the machine was 0."""


class Measurements(msgspec.Struct, frozen=True, array_like=True):
    """The metrics of one process."""

    values: list[tuple[SeriesName, float]]
    """Gauges, and counters since the start of the process."""
    observations: list[tuple[SeriesName, list[float]]]
    """The values of summaries since the last message."""


class ViewUpdated(msgspec.Struct, frozen=True, array_like=True):
    """The process serves all further requests with the new view."""

    versions: MetadataVersions
    measurements: Measurements


class UpdateSettings(msgspec.Struct, frozen=True, array_like=True):
    """Precedes a view after a reload, and each view while keys come from an identity provider."""

    settings: bytes
    """`live_settings.Settings` in msgpack. Empty if the process has confirmed the newest."""


class SettingsUpdated(msgspec.Struct, frozen=True, array_like=True):
    """The process serves all further requests with the new settings."""

    lacks_key: bool
    """As in `LiveSettings`."""


# ---------------------------------------------------------------- further members


class CheckMember(msgspec.Struct, frozen=True, array_like=True):
    """Each field is empty if the member has confirmed the newest."""

    settings: bytes
    """As in `UpdateSettings`."""
    schema: bytes


class MemberChecked(msgspec.Struct, frozen=True, array_like=True):
    """The member serves all further requests with these settings and services."""

    is_serving: bool
    schema: Version
    connections: int
    """Those of its clients."""
    lacks_key: bool


class ReadMemberMetrics(msgspec.Struct, frozen=True, array_like=True):
    """Sent for each scrape of the first member."""


class MemberMetrics(msgspec.Struct, frozen=True, array_like=True):
    """The page `/metrics` of the member."""

    page: bytes


class EndRequests(msgspec.Struct, frozen=True, array_like=True):
    """The host stops: the member lets the requests of its clients end, and keeps its partitions."""


class RequestsEnded(msgspec.Struct, frozen=True, array_like=True):
    """The member has no clients any more."""
