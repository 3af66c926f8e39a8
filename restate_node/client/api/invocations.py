"""The types in which `node.invocations` returns invocations."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, Literal, TypeAlias

LISTED_DEFAULT: Final = 100

Status: TypeAlias = Literal[
    "scheduled",
    "pending",
    "ready",
    "running",
    "backing-off",
    "suspended",
    "paused",
    "completed",
    "unfinished",
    "retrying",
    "succeeded",
    "failed",
    "stopped",
]
"""The status of an invocation, as in `types.execution.invocation_filters.Status`. The last five
values are only filters."""


@dataclass(frozen=True, slots=True)
class InvocationInfo:
    """One invocation in the result of `node.invocations`."""

    id: str
    service: str
    handler: str
    key: str | None
    status: Status
    created_at: datetime
    failure: str | None
    """Why it has failed for good, or why its last attempt has failed, with the traceback."""

    @staticmethod
    def of(document: Mapping[str, Any]) -> InvocationInfo:
        """Parse one invocation in the response to `GET /invocations`."""
        return InvocationInfo(
            document["id"],
            document["service"],
            document["handler"],
            document["key"],
            document["status"],
            datetime.fromisoformat(document["created_at"]),
            document["failure"],
        )
