"""A function that can be enqueued."""

from __future__ import annotations

import asyncio
import copy
import math
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial, update_wrapper
from importlib import import_module
from typing import Any, Generic, ParamSpec, Self, TypeVar, overload
from uuid import uuid4

from restate_node.tasks import node_calls
from restate_node.tasks.execution import TaskFunction, child_key
from restate_node.tasks.job import Job

Arguments = ParamSpec("Arguments")
Returned = TypeVar("Returned", covariant=True)
Result = TypeVar("Result", covariant=True)


@dataclass(slots=True)
class EagerMode:
    is_on: bool
    results: dict[str, Any] = field(default_factory=dict[str, Any])


class Task(Generic[Arguments, Returned, Result]):
    """What `Tasks.task` makes of a function. Calling it calls the function.

    The methods that enqueue share these exceptions.

    Raises:
        TypeError: An argument does not fit the function, or JSON cannot carry it.
        ValueError: The arguments are too large.
        EmbeddingError: The process has opened no node, or cannot reach it.
        restate.HttpError: With 404, no worker with this task has ever run.
    """

    def __init__(
        self,
        service: str,
        name: str,
        function: TaskFunction,
        rule: dict[str, Any] | None,
        eager: EagerMode,
    ) -> None:
        update_wrapper(self, function.function)
        self.name = name
        """The name of its handler."""
        self._function = function
        self._eager = eager
        self._send: dict[str, Any] = {"target": (service, name), "rule": rule}
        self._send |= {"after_s": 0, "at_s": None, "expires_s": None, "key": None}

    def __call__(self, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Returned:
        return self._function.function(*args, **kwargs)

    def delay(self, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Job[Result]:
        """Enqueue a job. When this returns, the job is on disk."""
        return self._enqueue(self._function.signature.encode(args, kwargs))

    async def adelay(self, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Job[Result]:
        """`delay` for async code."""
        arguments = self._function.signature.encode(args, kwargs)
        if not self._eager.is_on:
            return self.job(await node_calls.aask(node_calls.send, self._prepared(arguments)))
        if not self._function.is_async:
            return await asyncio.to_thread(self._enqueue, arguments)
        job_id = _eager_id()
        self._eager.results[job_id] = await self._function.acall(job_id, arguments)
        return self.job(job_id)

    def delay_on_commit(self, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> None:
        """Check the arguments now, and enqueue when Django's default database has committed."""
        arguments = self._function.signature.encode(args, kwargs)
        import_module("django.db.transaction").on_commit(lambda: self._enqueue(arguments))

    def using(
        self,
        *,
        after_s: float | None = None,
        at: datetime | None = None,
        expires_s: float | None = None,
        key: str | None = None,
    ) -> Self:
        """The task with options for its sends, as in `convert.using(after_s=60).delay(7)`.

        Args:
            after_s: The job starts after this delay.
            at: The job starts at this time, which needs a time zone.
            expires_s: The job fails with 408 if it cannot start within this time after it is due.
            key: Sends of this task with the same key are one job, for as long as it is retained.

        Raises:
            ValueError: An option is wrong.
        """
        changed = copy.copy(self)
        send = changed._send = dict(self._send)
        if at is not None and (after_s is not None or at.utcoffset() is None):
            raise ValueError("at= needs a time zone, and excludes after_s=")
        if at is not None:
            send["at_s"] = at.timestamp()
        if after_s is not None:
            send |= {
                "after_s": max(0, checked_seconds("after_s", after_s, -math.inf)),
                "at_s": None,
            }
        if expires_s is not None:
            send["expires_s"] = checked_seconds("expires_s", expires_s)
        if key is not None:
            send["key"] = str(key)
        return changed

    def job(self, id: str) -> Job[Result]:
        """The job of this task that has this id."""
        restore = partial(self._function.signature.result, encodes=False)
        return Job(id, restore, self._eager.results)

    def _enqueue(self, arguments: str) -> Job[Result]:
        if not self._eager.is_on:
            return self.job(node_calls.ask(node_calls.send, self._prepared(arguments)))
        job_id = _eager_id()
        self._eager.results[job_id] = self._function.call(job_id, arguments)
        return self.job(job_id)

    def _prepared(self, arguments: str) -> dict[str, Any]:
        key = self._send["key"]
        key = child_key(self._send["target"], arguments) if key is None else key
        return self._send | {"arguments": arguments, "key": key}


class TaskDecorator:
    """What `Tasks.task(…)` returns. The job of an async function has the awaited result."""

    def __init__(self, add: Callable[[Callable[..., Any]], Task[..., Any, Any]]) -> None:
        self._add = add

    @overload
    def __call__(  # pyright: ignore[reportOverlappingOverload]
        self, function: Callable[Arguments, Coroutine[Any, Any, Result]], /
    ) -> Task[Arguments, Coroutine[Any, Any, Result], Result]: ...
    @overload
    def __call__(
        self, function: Callable[Arguments, Result], /
    ) -> Task[Arguments, Result, Result]: ...
    def __call__(self, function: Callable[..., Any], /) -> Task[..., Any, Any]:
        return self._add(function)


def checked_seconds(name: str, given: Any, above: float = 0) -> float:
    if type(given) not in (int, float) or not above < given < math.inf:
        raise ValueError(f"{name}={given!r} is not a time: give seconds")
    return given


def _eager_id() -> str:
    return f"eager_{uuid4().hex}"
