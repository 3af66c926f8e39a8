"""The handle of one run of a task."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Generic, Literal, TypeAlias, TypeVar

from restate_node.tasks import node_calls
from restate_node.tasks.node_calls import aask, ask

Result = TypeVar("Result", covariant=True)

JobStatus: TypeAlias = Literal["waiting", "started", "succeeded", "failed", "cancelled"]


class Job(Generic[Result]):
    """What `delay` returns. Each method has an async form, whose name begins with `a`."""

    def __init__(self, id: str, restore: Callable[[Any], Result], eager: Mapping[str, Any]) -> None:
        self.id = id
        """The id of its invocation, such as `inv_1…`."""
        self._restore = restore
        self._eager = eager

    def __repr__(self) -> str:
        return f"<Job {self.id}>"

    def result(self, timeout_s: float | None = None) -> Result:
        """Wait for the job, and return what its function has returned.

        Args:
            timeout_s: The longest wait. With 0, only an existing result is returned.

        Raises:
            restate.HttpError: The job has failed. With 404, the node does not have it.
            TimeoutError: The job has not ended in time, and goes on.
        """
        if self.id in self._eager:
            return self._restore(self._eager[self.id])
        return self._restore(ask(node_calls.result, self.id, timeout_s))

    def status(self) -> JobStatus | None:
        """`waiting`, `started`, `succeeded`, `failed` or `cancelled`.

        Returns:
            None if the node does not have the job: its retention is over, or it was cancelled
            before it began.
        """
        return "succeeded" if self.id in self._eager else ask(node_calls.status, self.id)

    def cancel(self) -> bool:
        """Cancel the job.

        Returns:
            False if it has ended, is unknown, or was cancelled before.
        """
        return self.id not in self._eager and ask(node_calls.cancel, self.id)

    async def aresult(self, timeout_s: float | None = None) -> Result:
        """See `result`."""
        if self.id in self._eager:
            return self.result()
        return self._restore(await aask(node_calls.result, self.id, timeout_s))

    async def astatus(self) -> JobStatus | None:
        """See `status`."""
        return "succeeded" if self.id in self._eager else await aask(node_calls.status, self.id)

    async def acancel(self) -> bool:
        """See `cancel`."""
        return self.id not in self._eager and await aask(node_calls.cancel, self.id)
