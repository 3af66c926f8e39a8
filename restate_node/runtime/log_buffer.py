"""Keeps the last log lines of the process, for the support bundles of `restatectl doctor`.

People send bundles to others. So a line keeps only what cannot be users' text: its fixed phrase,
numbers, and the fields that are listed here.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from structlog.typing import EventDict

LINES_MAX: Final = 500
VALUE_CHARACTERS_MAX: Final = 500
_NAMES: Final = frozenset((
    "before", "cluster", "code", "command", "decision", "deployment", "detour", "error_code",
    "handler", "invocation", "leader", "library", "link", "logged_by", "loglet", "missing", "node",
    "roles", "service", "severity", "snapshot", "state", "task", "then", "version",
))  # fmt: skip
_WITH_REASONS: Final = tuple(
    f"restate_node.{package}"
    for package in (
        "bifrost",
        "cluster",
        "fabric",
        "node.start.join",
        "roles.admin.controller",
        "roles.log_server",
        "roles.metadata_server",
        "roles.worker.leader.log_trimmer",
        "roles.worker.replica",
        "roles.worker.snapshots",
    )
)
"""The loggers whose field `reason` is kept. They do not look into payloads, so their reasons quote
none."""


class LogBuffer:
    """Keeps the last log lines. It is a processor of structlog, and leaves the event as it is."""

    def __init__(self) -> None:
        self._lines = deque[str](maxlen=LINES_MAX)

    def __call__(self, logger: Any, _: str, event: EventDict) -> EventDict:
        if event["level"] != "debug":
            self._lines.append(_line(logger.name, event))
        return event

    def texts(self) -> tuple[str, ...]:
        """The kept lines, oldest first."""
        return tuple(self._lines.copy())


def _line(module: str, event: EventDict) -> str:
    has_reason = module.startswith(_WITH_REASONS)
    fields = "".join(
        f" {name}={str(value)[:VALUE_CHARACTERS_MAX]}"
        for name, value in event.items()
        if name in _NAMES or isinstance(value, int | float) or (name == "reason" and has_reason)
    )
    phrase = "a library has logged" if "library" in event else event["event"]
    frames = [
        line for line in event.get("exception", "").splitlines() if line.startswith('  File "')
    ]
    return "\n".join((f"{event['timestamp']} {event['level']} {phrase}{fields}", *frames))


RECENT_LINES: Final = LogBuffer()
"""The buffer of this process. Like the log itself, it is global."""
