"""The interface through which an attempt uses its invocation run.

`run` implements it, and `attempt` calls it.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Protocol

from restate_node.cluster.destination import Destination
from restate_node.roles.worker.invoker.reports import RunReporter
from restate_node.runtime.memory_budget import Reservation
from restate_node.runtime.services import Exchange, RequestHead
from restate_node.types.execution.attempts import AttemptFailure, SessionStart
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.wal import AttemptProgress


class Run(Protocol):
    """The interface through which an attempt uses the invocation run that it belongs to."""

    invocation: RawInvocationId
    number: int
    is_inherited: bool
    attempts_cap: int | None
    deployment: str | None
    memory: Reservation
    reporter: RunReporter

    @property
    def last_failure(self) -> AttemptFailure | None: ...

    def open(self, destination: Destination, head: RequestHead) -> Awaitable[Exchange]:
        """Begin the exchange with the service or a worker. Raises ServiceUnreachable."""
        ...

    def record_step_errors(self, errors: tuple[AttemptFailure, ...]) -> None:
        """Write events for steps that have used up their own retries. The attempt goes on."""
        ...

    def has_name(self, name: str) -> bool:
        """Whether the invocation's object may already have this key, state key or promise."""
        ...

    def joins_thread(self, destination: Destination) -> None:
        """Record that the worker still runs the thread of an earlier attempt."""
        ...

    def beginning(self, destination: Destination) -> Awaitable[SessionStart]:
        """Read the journal and the state, and reserve memory for them. Large ones take several
        turns of the loop. The result shows both as they are when it returns.
        """
        ...

    def report(self, progress: AttemptProgress) -> None:
        """Write a report to the log, after all earlier ones. Raises RecordTooLarge."""
        ...
