"""Messages between the first member of a host and its further members.

Both always run the same release, so these messages may change freely.
"""

from __future__ import annotations

from enum import IntEnum

import msgspec

from restate_node.types.ids import Version


class CheckMember(msgspec.Struct, frozen=True, array_like=True):
    """The first member's health check of a further member, which also carries updates.

    `settings` and `schema` are each empty if the member has confirmed the newest version.
    """

    settings: bytes
    """`live_settings.Settings` in msgpack."""
    schema: bytes
    host_not_ready: str | None = None
    """Why the whole host is not ready. Any member may get a probe of the ingress port."""


class MemberChecked(msgspec.Struct, frozen=True, array_like=True):
    """The answer to CheckMember: the member now uses the settings and schema that were sent."""

    is_serving: bool
    schema: Version
    connections: int
    """The number of the member's connections to clients."""
    lacks_key: bool
    why_not_ready: str | None = None


class ReadMemberMetrics(msgspec.Struct, frozen=True, array_like=True):
    """Asks a further member for its metrics, at each scrape of the first member."""


class MemberMetrics(msgspec.Struct, frozen=True, array_like=True):
    """The page `/metrics` of the member."""

    page: bytes


class DrainStage(IntEnum):
    """What the members of a stopping host wait for, in this order. See `node.draining`."""

    SHORT_CALLS = 0
    STEPS = 1
    REQUESTS = 2


class DrainRequests(msgspec.Struct, frozen=True, array_like=True):
    """Tells a member that its host is stopping: finish this stage, but keep partitions. All members
    of a host run the same release.
    """

    stage: DrainStage


class RequestsDrained(msgspec.Struct, frozen=True, array_like=True):
    """The answer to DrainRequests: the member has finished the stage."""
