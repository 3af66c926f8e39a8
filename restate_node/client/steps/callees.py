"""The invocations for whose results steps wait. A stop asks the node whether these are running."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from restate_node.client.steps.execution import Execution

ASK_S_MAX: Final = 2.0


@dataclass(frozen=True, slots=True, eq=False)
class Callee:
    """One wait for the result of an invocation."""

    invocation: str
    is_under_way: Callable[[], Awaitable[bool]]
    """Asks the node whether a worker runs the invocation, or has ended it."""


class Callees:
    """Tracks the waits of one process."""

    def __init__(self) -> None:
        self._callers: dict[Callee, Execution] = {}
        self._served: list[Execution] = []

    @contextmanager
    def awaited(self, caller: Execution, callee: Callee | None) -> Generator[None]:
        if callee is not None:
            self._callers[callee] = caller
        try:
            yield
        finally:
            if callee is not None:
                del self._callers[callee]

    async def served_callers(self, own: Container[str]) -> list[Execution]:
        """The callers with a callee that runs, other than the `own` invocations of this process.

        While no node answers, as during its restart, the last answer holds.
        """
        served: dict[Execution, None] = {}
        with suppress(Exception):
            for callee, caller in list(self._callers.items()):
                is_open = caller not in served and callee.invocation not in own
                if is_open and await asyncio.wait_for(callee.is_under_way(), ASK_S_MAX):
                    served[caller] = None
            self._served = list(served)
        return [one for one in dict.fromkeys(self._served) | served if one.invocation in own]
