"""The errors that operators see.

Every failure ends with one line on stderr and a non-zero exit code: 1 for a fault of the cluster or
the request, 2 for a wrong command line. The line names the request, the error, and the next step.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from restate_node.runtime.terminal import visible

UNKNOWN_HOST = "unavailable: the host name is unknown: add an address of that node to --address"
CONNECTION_REFUSED = "unavailable: connection refused"


class CtlError(Exception):
    """An error that is printed as it is, with exit code 1."""


class UsageError(CtlError):
    """The command line is wrong: nothing was sent; exit code 2."""


@contextmanager
def parsing(what: str = "") -> Generator[None]:
    """Turn a ValueError into a UsageError that begins with `what`, such as an option's name."""
    try:
        yield
    except ValueError as error:
        raise UsageError(f"{what}: {error}" if what else str(error)) from None


class NotProvisioned(CtlError):
    """Nodes answer, but there is no cluster yet."""


class CallFailed(CtlError):
    """A node did not answer, or answered with an error.

    `status` is the name of the gRPC status; `reason` what the operator reads.
    """

    def __init__(self, address: str, status: str, reason: str) -> None:
        super().__init__(f"{address}: {reason}")
        self.address = address
        self.status = status
        self.reason = reason

    @property
    def details(self) -> str:
        """The node's own words, without the name of the status."""
        return self.reason.removeprefix(f"{self.status.lower().replace('_', ' ')}: ")

    @property
    def unreachable(self) -> bool:
        """Whether the node gave no answer, so that this command does not ask it again."""
        return self.status in ("UNAVAILABLE", "DEADLINE_EXCEEDED")

    @property
    def refused(self) -> bool:
        """Whether the connection was refused. The node may still be starting."""
        return self.status == "UNAVAILABLE" and self.reason == CONNECTION_REFUSED

    @property
    def has_lost_answer(self) -> bool:
        """Whether the request may have arrived, although the node gave no answer."""
        return self.unreachable and not self.refused

    @property
    def timed_out(self) -> bool:
        """Whether the call timed out. The node may still be executing it."""
        return self.status == "DEADLINE_EXCEEDED"

    @property
    def final(self) -> bool:
        """Whether every other node would reject the request, too."""
        return self.status in ("FAILED_PRECONDITION", "OUT_OF_RANGE")


class AnswerTooLarge(CallFailed):
    """The answer is larger than a command holds in memory."""


class StdoutClosed(Exception):
    """The reader of stdout has closed it, as `| head` does: stop, and exit with success."""


def one_line(text: str) -> str:
    """The text without line breaks and control characters."""
    return visible(" ".join(text.split()))
