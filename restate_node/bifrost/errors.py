"""The errors of log operations. Each class tells the caller what to do next."""

from __future__ import annotations


class LogError(Exception):
    """Base of the errors of the log."""


class LogUnavailable(LogError):
    """Too few log servers or metadata servers answer now. Retry after a pause."""


class UnknownLog(LogError):
    """The log does not exist."""


class AppendFailed(LogError):
    """The records were not acknowledged. If `maybe_written`, they may still be in the log."""

    def __init__(self, message: str, *, maybe_written: bool) -> None:
        super().__init__(message)
        self.maybe_written = maybe_written


class ReconfigurationError(LogError):
    """The requested segment cannot be created; the message says why."""
