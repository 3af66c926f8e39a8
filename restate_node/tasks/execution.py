"""Calls the function of a task, and derives the keys of the jobs that it enqueues.

A parent that runs again enqueues its children again. Each child then gets the idempotency key that
it had before: the parent's unique id, a digest of task and arguments, and the count of equal sends.
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import itertools
import json
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final

import restate

from restate_node.tasks.values import Signature


@dataclass(frozen=True, slots=True)
class RunningJob:
    unique_id: str
    """`ID/UUID`. The id alone comes from the job's key, so a later job with that key has it too."""
    sends: dict[str, Iterator[int]] = field(default_factory=dict[str, Iterator[int]])

    @property
    def id(self) -> str:
        return self.unique_id.partition("/")[0]


RUNNING: Final[ContextVar[RunningJob | None]] = ContextVar("job", default=None)


def child_key(target: tuple[str, str], arguments: str) -> str | None:
    """None outside of a job."""
    if (parent := RUNNING.get()) is None:
        return None
    text = json.dumps([target, json.loads(arguments)], sort_keys=True)
    digest = hashlib.sha256(text.encode()).hexdigest()[:32]
    return f"{parent.unique_id}/{digest}/{next(parent.sends.setdefault(digest, itertools.count()))}"


class TaskFunction:
    """A function that takes and returns JSON. No retry helps with a value that does not fit."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        self.function = function
        self.signature = Signature(function, name)
        self.is_async = inspect.iscoroutinefunction(function)

    def call(self, unique_id: str, arguments: str) -> Any:
        with self._running(unique_id, arguments) as (args, kwargs):
            result = self.function(*args, **kwargs)
            # An async task outside of a worker's loop, or one behind a plain decorator.
            return self._encoded(asyncio.run(result) if inspect.iscoroutine(result) else result)

    async def acall(self, unique_id: str, arguments: str) -> Any:
        with self._running(unique_id, arguments) as (args, kwargs):
            return self._encoded(await self.function(*args, **kwargs))

    @contextmanager
    def _running(
        self, unique_id: str, arguments: str
    ) -> Generator[tuple[list[Any], dict[str, Any]]]:
        try:
            decoded = self.signature.decode(arguments)
        except TypeError as error:
            raise restate.TerminalError(str(error), 400) from None
        token = RUNNING.set(RunningJob(unique_id))
        try:
            yield decoded
        except SystemExit as error:  # In an async step, it would repeat the job without end.
            raise RuntimeError(f"the job has called sys.exit({error.code!r})") from error
        finally:
            RUNNING.reset(token)

    def _encoded(self, result: object) -> Any:
        try:
            return self.signature.result(result, encodes=True)
        except TypeError as error:
            raise restate.TerminalError(str(error)) from None
