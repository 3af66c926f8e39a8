"""The handle of one enqueued job."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from importlib import import_module
from typing import Final, Generic, TypeVar

from restate_node.tasks import node_calls
from restate_node.tasks.connections import PendingJob
from restate_node.tasks.errors import JobNotFoundError
from restate_node.tasks.node_access import ACCESS, aask, ask
from restate_node.tasks.records import Json
from restate_node.types.execution.jobs import JobStatus

Result = TypeVar("Result", covariant=True)

RELAYED_WAIT_S_MAX: Final = 1.0
"""The longest single wait for a result in a job's process. That process makes one call at a time,
so it splits longer waits."""
NOT_COMMITTED: Final = (
    "the job is enqueued when its transaction commits, and that has not happened: use the job "
    "after the commit, or send it with using(on_commit=False). In a TestCase, see Django's "
    "captureOnCommitCallbacks"
)


class Job(Generic[Result]):
    """The handle of an enqueued job, which `delay` returns.

    Each method has an async form, whose name begins with `a`.
    """

    def __init__(
        self, id: str, restore: Callable[[Json], Result], eager: Mapping[str, Json]
    ) -> None:
        self.id = id
        """The id of its invocation, such as `inv_1…`."""
        self._pending: PendingJob | None = None
        """Set if `delay` was called in a transaction."""
        self._restore = restore
        self._eager = eager

    @property
    def awaits_commit(self) -> bool:
        """Whether `delay` was called in a transaction, and has not sent the job since."""
        return self._pending is not None and not self._pending.is_sent

    def __repr__(self) -> str:
        return f"<Job {self.id}>"

    def result(self, timeout_s: float | None = None) -> Result:
        """Wait for the job, and return what its function has returned.

        Args:
            timeout_s: The longest wait. With 0, only an existing result is returned.

        Raises:
            JobFailedError: The job has failed. This and the next two are a `restate.HttpError`.
            JobCancelledError: The job was cancelled.
            JobNotFoundError: The node does not have the job, or its transaction has not committed.
            TypeError: The job has succeeded, but its result does not fit the annotation.
            TimeoutError: The job has not ended in time, and goes on.
        """
        self._check_sent()
        if self.id in self._eager:
            return self._restore(self._eager[self.id])
        if ACCESS.relay is not None:
            return self._restore(self._wait_in_parts(timeout_s))
        return self._restore(self._wait(timeout_s))

    def status(self) -> JobStatus | None:
        """The job's status: `waiting`, `started`, `succeeded`, `failed` or `cancelled`.

        Returns:
            None if the node does not have the job: its retention is over, or it was cancelled
            before it began.
        """
        if not self._is_sent():
            return None
        return "succeeded" if self.id in self._eager else ask(partial(node_calls.status, self.id))

    def cancel(self) -> bool:
        """Cancel the job.

        Returns:
            False if it has ended, is unknown, or was cancelled before.

        Raises:
            JobNotFoundError: The job's transaction has not committed.
        """
        self._check_sent()
        return self.id not in self._eager and ask(partial(node_calls.cancel, self.id))

    async def aresult(self, timeout_s: float | None = None) -> Result:
        """The async form of `result`."""
        await self._acheck_sent()
        if self.id in self._eager:
            return self.result()
        if ACCESS.relay is not None:
            return await asyncio.to_thread(self.result, timeout_s)
        return self._restore(await aask(partial(node_calls.result, self.id, timeout_s)))

    async def astatus(self) -> JobStatus | None:
        """The async form of `status`."""
        if not await self._ais_sent():
            return None
        return (
            "succeeded"
            if self.id in self._eager
            else await aask(partial(node_calls.status, self.id))
        )

    async def acancel(self) -> bool:
        """The async form of `cancel`."""
        await self._acheck_sent()
        return self.id not in self._eager and await aask(partial(node_calls.cancel, self.id))

    def _is_sent(self) -> bool:
        """False until the commit. After it, a job that is still in the outbox is sent now."""
        if self._pending is None or self._pending.is_sent:
            return True
        is_sent = self._pending.send_if_left()
        self.id = self._pending.id
        return is_sent

    async def _ais_sent(self) -> bool:
        if not self.awaits_commit:
            return True
        return await import_module("asgiref.sync").sync_to_async(self._is_sent)()

    def _check_sent(self) -> None:
        if not self._is_sent():
            raise JobNotFoundError(HTTPStatus.NOT_FOUND.value, NOT_COMMITTED)

    async def _acheck_sent(self) -> None:
        if not await self._ais_sent():
            raise JobNotFoundError(HTTPStatus.NOT_FOUND.value, NOT_COMMITTED)

    def _wait(self, timeout_s: float | None) -> Json:
        return ask(partial(node_calls.result, self.id, timeout_s), needs_handlers=True)

    def _wait_in_parts(self, timeout_s: float | None) -> Json:
        end_s = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
        while end_s - time.monotonic() > RELAYED_WAIT_S_MAX:
            with suppress(TimeoutError):
                return self._wait(RELAYED_WAIT_S_MAX)
        return self._wait(end_s - time.monotonic())
