"""Errors of control-plane calls: a status code and a one-line message for the operator.

Roles raise `GrpcError`, and the control plane sends it. So roles do not depend on the transport,
and the simulator catches the same exception that `restatectl` prints.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from enum import IntEnum


class StatusCode(IntEnum):
    """The status codes of gRPC, with their numbers on the wire."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    """The request is wrong on every node, so `restatectl` does not try other nodes."""
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    """`restatectl` tries the next node."""
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class GrpcError(Exception):
    """The error response of a call. `message` is one line that says what to do next."""

    def __init__(self, code: StatusCode, message: str) -> None:
        if code is StatusCode.OK:
            raise ValueError("an error cannot have status OK: choose another status code")
        super().__init__(message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return f"{self.code.name}: {self.message}"


def invalid_argument(message: str) -> GrpcError:
    """The error for a malformed request."""
    return GrpcError(StatusCode.INVALID_ARGUMENT, message)


@contextmanager
def as_status(code: StatusCode, *errors: type[Exception], what: str = "") -> Generator[None]:
    """Turn these exceptions into a GrpcError with their text, after `what` if that is given."""
    try:
        yield
    except errors as error:
        raise GrpcError(code, f"{what}: {error}" if what else str(error)) from None
