"""Queues the invocation runs of a partition that wait for a concurrency slot.

    Jobs/mail    1 2 3 4 5 6 …  one line for each handler, so that the backlog of one handler
    Jobs/reset   a b            does not hold up the others

There may be millions, so an entry is small, and the garbage collector does not track it.

Driven by the invoker of a partition's leader.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from itertools import islice
from typing import Final, TypeAlias

import msgspec

from restate_node.types.execution.invocations import RawInvocationId

OLDEST_SEARCHED_MAX: Final = 256
"""How many runs of a line are searched for the oldest. A new leader queues runs by their random
ids, so this sample gives a good estimate.
"""
NAMED_LINES_MAX: Final = 1024
"""The most lines for named jobs, since callers choose the names. Beyond that, new names share the
line of their handler."""
NAME_CHARACTERS_MAX: Final = 256
_PACED: Final = "/paced"

HandlerName: TypeAlias = tuple[str, str]
"""Service and handler."""


def resumed_line(name: HandlerName) -> HandlerName:
    """The name of the handler's separate queue for invocations that resume.

    The queues take turns, so a resumed invocation does not wait behind the handler's whole backlog.
    """
    service, handler = name
    return service, f"{handler}/resumed"


def paced_line(name: HandlerName) -> HandlerName:
    """The name of a task's separate queue for jobs that wait for a turn under its limits."""
    service, handler = name
    return service, f"{handler}{_PACED}"


def task_of_paced(name: HandlerName) -> HandlerName | None:
    """The task of a `paced_line`. None for other lines."""
    service, handler = name
    task = handler.removesuffix(_PACED)
    return None if task == handler or ":" in task else (service, task)


def cancelled_line(name: HandlerName) -> HandlerName:
    """The name of the handler's separate queue for cancelled invocations that pass the throttle."""
    service, handler = name
    return service, f"/{handler}"


def is_cancelled_line(handler: str | None) -> bool:
    """Whether this is the second part of a `cancelled_line`. No handler's name has a slash."""
    return handler is not None and handler.startswith("/")


def named_line(name: HandlerName, job_name: str) -> HandlerName:
    """The name of the handler's separate queue for the jobs called `job_name`.

    It is used if one handler runs several functions, as a queue of Django does. Jobs that wait for
    other code keep their slots, and so block only their own queue.
    """
    service, handler = name
    return service, f"{handler}:{job_name[:NAME_CHARACTERS_MAX]}"


class QueuedRun(msgspec.Struct, frozen=True, gc=False):
    """A run of an invocation that waits for a concurrency slot: its number, and since when."""

    number: int
    since_ms: int
    is_inherited: bool = False
    """Whether an earlier leader may have begun the run."""


class RunQueue:
    """The invocation runs that wait for a concurrency slot, with one line (queue) per handler.

    It holds at most one run of each invocation.
    """

    def __init__(self) -> None:
        self._lines: dict[HandlerName, OrderedDict[RawInvocationId, QueuedRun]] = {}
        """The waiting runs of each handler. No line is empty."""
        self.size = 0

    def size_of(self, service: str) -> int:
        """How many runs of this service wait."""
        return sum(len(line) for name, line in self._lines.items() if name[0] == service)

    def has(self, name: HandlerName) -> bool:
        """Whether a run of this handler waits."""
        return name in self._lines

    def has_room_for(self, name: HandlerName) -> bool:
        """Whether this `named_line` exists already, or the limit of lines allows one more."""
        return name in self._lines or len(self._lines) < NAMED_LINES_MAX

    def find(self, invocation: RawInvocationId) -> QueuedRun | None:
        """The waiting run of an invocation."""
        return next((line[invocation] for line in self._lines.values() if invocation in line), None)

    def is_in(self, name: HandlerName, invocation: RawInvocationId) -> bool:
        """Whether the invocation waits in this line."""
        return invocation in self._lines.get(name, ())

    def services(self) -> Iterator[tuple[str, int, int]]:
        """For each handler's queue, yield its service, its length, and since when runs wait."""
        for (service, _), line in self._lines.items():
            first = islice(line.values(), OLDEST_SEARCHED_MAX)
            yield service, len(line), min(run.since_ms for run in first)

    def add(self, name: HandlerName, invocation: RawInvocationId, run: QueuedRun) -> None:
        """Append a run to the line of its handler."""
        line = self._lines.get(name) or self._lines.setdefault(name, OrderedDict())
        assert invocation not in line, "an invocation waits only once"
        line[invocation] = run
        self.size += 1

    def pop(self, name: HandlerName) -> tuple[RawInvocationId, QueuedRun]:
        """Take the next run of a handler, which MUST have one."""
        line = self._lines[name]
        entry = line.popitem(last=False)
        if not line:
            del self._lines[name]
        self.size -= 1
        return entry

    def remove(self, invocation: RawInvocationId) -> bool:
        """Take out the run of an invocation. False if none waits."""
        for name, line in self._lines.items():
            if line.pop(invocation, None) is not None:
                if not line:
                    del self._lines[name]
                self.size -= 1
                return True
        return False
