"""Checks K6: while the process that has started a step is alive and keeps its lease, that step is
not started again.

It knows no state of the product. It sees starts and ends of steps, ends of processes, and the log
line with which a node lets a lease expire.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from restate_node.runtime.simulated.hosts import Incarnation, current_incarnation

_EXPIRED: Final = re.compile(r"lease of a worker has expired.* process=(\S+)")


@dataclass(slots=True)
class _StepExecution:
    life: Incarnation
    is_running: bool = True
    has_lease: bool = True


class StepChecker:
    """Checks K6 on the starts of all steps of a run. None of them fails."""

    def __init__(self, found: Callable[[str], None]) -> None:
        self._found = found
        self._starts: dict[str, list[_StepExecution]] = {}
        self._lives: dict[str, Incarnation] = {}
        self.stopping: set[Incarnation] = set()
        self.may_leases_expire = False
        """Whether a lease may expire. False while all faults are short."""

    def add_process(self, life: Incarnation) -> str:
        """Register a worker process, and return its id."""
        process = f"p{len(self._lives)}"
        self._lives[process] = life
        return process

    def logged(self, text: str) -> None:
        if self.may_leases_expire and (found := _EXPIRED.match(text)):
            for starts in self._starts.values():
                for start in starts:
                    start.has_lease &= start.life is not self._lives[found[1]]

    @contextmanager
    def running(self, step: str) -> Generator[None]:
        life = current_incarnation.get()
        assert life is not None, "a step runs in a process"
        starts = self._starts.setdefault(step, [])
        if starts and not any(map(self._is_lost, starts)):
            self._found(
                f"K6 violated: {life!r} repeats the step of {step}, which {starts[-1].life!r} has"
            )
        starts[:] = [one for one in starts if not one.has_lease]
        starts.append(start := _StepExecution(life))
        try:
            yield
        finally:
            start.is_running = False

    def _is_lost(self, start: _StepExecution) -> bool:
        has_given_up = start.life in self.stopping and not start.is_running
        return has_given_up or not (start.life.alive and start.has_lease)
