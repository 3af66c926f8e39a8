"""Stores the result of a step that ends while its invocation has no attempt.

A paused invocation gets its next attempt after a repair, which usually replaces this process. The
text of a stream needs an attempt, so a step that has written some waits for one.

So does a step beyond the first 2,048 entries of the journal. Such results stay in memory, up to 256
MiB in all. If the worker loses one, it logs a warning, and the step runs again.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Any, Final, Protocol

from restate_node.client.errors import EmbeddingError
from restate_node.client.sdk.python_sdk import terminal_failure
from restate_node.client.steps.execution import Execution, ExecutionState
from restate_node.client.steps.step import StepTask
from restate_node.runtime.link.requests import LinkResponse
from restate_node.types.workers.link import NOT_NOW, RESULT, STEP_HEADER, FinishedStep

DELAY_S: Final = 0.25
"""The delay before a result is stored without an attempt. After a lost link or leader, the next
attempt usually comes sooner."""


class ResultClient(Protocol):
    """The methods of `ReconnectingClient` that `LateResultSender` calls."""

    async def ask(
        self, method: str, path: str, headers: Sequence[tuple[str, str]], body: bytes
    ) -> LinkResponse: ...

    def spawn(self, activity: Coroutine[Any, Any, None]) -> object: ...


class LateResultSender:
    """Sends the node the results of steps that have ended without an open attempt.

    It runs a task only while results wait.
    """

    def __init__(self, link: ResultClient, on_stored: Callable[[Execution], None]) -> None:
        self._link = link
        self._on_stored = on_stored
        self._due: dict[Execution, None] = {}
        self._has_task = False

    def store_soon(self, execution: Execution) -> None:
        self._due[execution] = None
        if not self._has_task:
            self._has_task = True
            self._link.spawn(self._run())

    async def _run(self) -> None:
        try:
            while self._due:
                await asyncio.sleep(DELAY_S)
                due, self._due = self._due, {}
                for execution in due:
                    await self._store_all(execution)
        finally:
            self._has_task = False

    async def _store_all(self, execution: Execution) -> None:
        for step in list(execution.steps.values()):
            with suppress(Exception):  # The next attempt reports the codec's error.
                await self._store(execution, step)
        if execution.state is ExecutionState.MOVED and not (
            execution.is_working or execution in self._due
        ):
            execution.drop_steps()
            self._on_stored(execution)

    async def _store(self, execution: Execution, step: StepTask) -> None:
        if execution.stream or execution.seed is None or step.output:
            return
        if (failure := terminal_failure(step.error)) is not None:
            code, value = failure[0], failure[1].encode(errors="replace")
        elif step.result is not None:
            code, value = (
                None,
                execution.codec.encode(step.result) if execution.codec else step.result,
            )
        else:
            return
        whose = FinishedStep(execution.invocation, execution.seed, step.position, step.name, code)
        headers, status = [(STEP_HEADER, json.dumps(asdict(whose)))], NOT_NOW
        with suppress(EmbeddingError):
            status = (await self._link.ask("POST", RESULT, headers, value)).status
        if status == NOT_NOW:
            self._due[execution] = None
        elif status == 200 and execution.stream is None:
            execution.forget(step)
            self._on_stored(execution)
