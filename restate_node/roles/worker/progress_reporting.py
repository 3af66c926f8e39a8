"""Runs long work for an operator's call, and sends its progress meanwhile.

So the operator sees that the work advances, and notices if the node dies.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, TypeVar

from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.messages.grpc_status import GrpcError, StatusCode

Message = TypeVar("Message")

REPORT_INTERVAL_S: Final = 1.0


async def with_progress(
    tasks: TaskCenter,
    name: str,
    work: Callable[[], Awaitable[Message]],
    progress: Callable[[], Message],
    *,
    at_once: bool = False,
) -> AsyncIterator[Message]:
    """Yield the progress every second, and then the result of `work`, which may raise GrpcError.
    The work ends when the caller stops listening. With `at_once`, the first progress does not wait.
    """

    async def outcome() -> Message | GrpcError:
        try:
            return await work()
        except GrpcError as error:
            return error

    task = tasks.spawn(TaskKind.REQUEST, name, outcome())
    try:
        if at_once:
            yield progress()
        while not (await asyncio.wait((task,), timeout=REPORT_INTERVAL_S))[0]:
            yield progress()
    finally:
        task.cancel()
    if task.cancelled():
        raise GrpcError(StatusCode.UNAVAILABLE, "the node is stopping")
    if isinstance(result := task.result(), GrpcError):
        raise result
    yield result
