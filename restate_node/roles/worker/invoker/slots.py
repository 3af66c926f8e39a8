"""Limits the runs of all invokers on a node. That bounds the node's memory, however many partitions
it leads.

    running   a run holds a slot; handlers that wait for one take turns, and so do their invokers
    queued    the other runs, and the jobs behind those that already wait for a worker

While the cluster is on hold, no run gets a slot. While many run, only a few more begin in each turn
of the loop. Runs that begin together also end together, so a backlog would move in waves that fill
all slots, and each other call would wait for several of them.

Under `invocation-throttling`, a run also needs a token. Until then it is queued, so its wait has no
timeout and takes no further memory. While a run has given its token back because it waits for a
worker, the next runs of its handler get their slots without one, and pay when they start.

Invariant: no invoker waits for a handler that may take a slot, unless the pool waits for a token.

Drives `protocol.invocation.fair_share`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from restate_node.protocol.invocation.fair_share import FairShareLimiter, SlotOwner
from restate_node.protocol.invocation.run_queue import Line, LineKind
from restate_node.roles.worker.invoker.reserved_slots import ReservedSlots
from restate_node.roles.worker.invoker.throttles import Throttle
from restate_node.runtime.watch import Watch
from restate_node.types.execution.schema import Schema

PACED_ABOVE_RUNS: Final = 256
STARTS_PER_TURN_MAX: Final = 8
IDLE_JOBS_MAX: Final = 1024
"""The most jobs of a line that wait for a worker with a task and a slot. A job overflows to the
previous version only after a second of that wait, so fewer would slow a deploy down."""

OnFree: TypeAlias = Callable[[Line], None]
"""Starts a waiting run of that line, if there still is one."""


class SlotPool:
    """Hands out this node's concurrency slots for running handlers.

    The invokers update its count of queued invocations.
    """

    def __init__(
        self,
        running_max: int,
        schema: Watch[Schema],
        is_held: Watch[bool] | None = None,
        throttle: Throttle | None = None,
    ) -> None:
        """Create the pool with `running_max` concurrency slots.

        `is_held` says whether the cluster is on hold. When a hold ends, the owner MUST call
        `release`.
        """
        self.is_held = is_held or Watch(False)
        self.shares = FairShareLimiter(running_max)
        self.reserved = ReservedSlots()
        self.queued_count = 0
        self._idle: dict[Line | None, set[object]] = {}
        self._schema = schema
        self._turns: dict[Line, dict[OnFree, None]] = {}
        self._paced_starts = 0
        self.throttle = throttle
        self._has_token = False
        """The pool has a token for the run that starts next, within this turn of the loop."""
        self._deferred: dict[SlotOwner, object] = {}
        """For each handler, the last run that has given its token back and has not started."""

    @property
    def waits_for_token(self) -> bool:
        """Whether a queued invocation has a free slot, but waits for a throttle token."""
        return self.throttle is not None and self.throttle.has(self)

    def is_backed_up(self, line: Line | None) -> bool:
        """Whether so many jobs of this line wait for a worker that the next ones stay queued."""
        return len(self._idle.get(line, ())) >= IDLE_JOBS_MAX

    def note_idle(self, holder: SlotOwner, run: object) -> None:
        """Count a job that has a slot, but no worker yet. Idempotent. See `is_backed_up`."""
        self._idle.setdefault(holder.line, set()).add(run)

    def forget_idle(self, holder: SlotOwner, run: object) -> None:
        """Undo `note_idle`."""
        (runs := self._idle[holder.line]).remove(run)
        if not runs:
            del self._idle[holder.line]
        if len(runs) == IDLE_JOBS_MAX - 1:
            self.release(())

    def resize(self, running_max: int) -> None:
        """Set the number of concurrency slots. Runs above a lowered limit continue."""
        self.shares.limit = running_max
        self.release(())

    def holder(self, service: str, line: Line | None = None) -> SlotOwner:
        deployment = self._schema.value.latest_deployment(service)
        return SlotOwner(service, "" if deployment is None else deployment.id, line)

    def is_free_for(self, holder: SlotOwner) -> bool:
        """Whether a concurrency slot is free, and no run of the same handler waits for one."""
        return holder.line not in self._turns and self._may_take(holder)

    def admits(self, holder: SlotOwner) -> bool:
        """Whether `is_free_for` holds, and the new run has a throttle token if it needs one.

        If so, the caller MUST `take` the slot.
        """
        return self.is_free_for(holder) and (self.throttle is None or self._gets_token(holder))

    def take(self, holder: SlotOwner) -> bool:
        """Take a free concurrency slot for the holder. Returns whether it has a throttle token."""
        if has_token := self._has_token and self._needs_token(holder):
            self._has_token = False
        self.shares.take(holder)
        if self.shares.taken > PACED_ABOVE_RUNS:
            self._paced_starts += 1
            if self._paced_starts == STARTS_PER_TURN_MAX:
                asyncio.get_running_loop().call_soon(self._resume_starts)
        return has_token

    def defer(self, holder: SlotOwner, run: object) -> None:
        """Let this holder's runs get concurrency slots without a throttle token.

        This lasts until `end_deferral` is called for this `run`.
        """
        self._deferred[holder] = run

    def end_deferral(self, holder: SlotOwner, run: object) -> None:
        """Undo `defer`, if this `run` was the last one passed to it."""
        if self._deferred.get(holder) is run:
            del self._deferred[holder]

    def wait(self, line: Line, on_free: OnFree) -> None:
        """Call `on_free` once, when a concurrency slot is free for the line.

        A callback that is already waiting keeps its place in the queue.
        """
        self._turns.setdefault(line, {})[on_free] = None

    def leave(self, on_free: OnFree) -> None:
        """Remove a waiting invoker from the lines of all handlers."""
        for line, waiting in list(self._turns.items()):
            waiting.pop(on_free, None)
            if not waiting:
                del self._turns[line]

    def release(self, holders: Iterable[SlotOwner]) -> None:
        """Free the holders' concurrency slots, and offer free slots to the waiting invokers."""
        for holder in holders:
            self.shares.release(holder)
        while self._turns and (line := self._next_line()) is not None:
            waiting = self._turns.pop(line)
            on_free = next(iter(waiting))
            del waiting[on_free]
            if waiting:
                self._turns[line] = waiting
            on_free(line)
        if self._has_token and self.throttle is not None:  # No waiting run needs it any more.
            self._has_token = False
            self.throttle.give_back()

    def _needs_token(self, holder: SlotOwner) -> bool:
        is_cancelled = holder.line is not None and holder.line.kind is LineKind.CANCELLED
        return not is_cancelled and holder not in self._deferred

    def _gets_token(self, holder: SlotOwner) -> bool:
        """Whether the holder's run has a throttle token, or needs none. If not, queue for one."""
        if self.throttle is None or self._has_token or not self._needs_token(holder):
            return True
        self._has_token = self.throttle.take_now()
        if not self._has_token:
            self.throttle.wait(self, self._use_token)
        return self._has_token

    def _use_token(self) -> None:
        self._has_token = True
        self.release(())

    def _resume_starts(self) -> None:
        self._paced_starts = 0
        self.release(())

    def _next_line(self) -> Line | None:
        for line in self._turns:
            holder = self.holder(line.service, line)
            if self._may_take(holder) and self._gets_token(holder):
                return line
        return None

    def _may_take(self, holder: SlotOwner) -> bool:
        if self.is_held.value or self._paced_starts >= STARTS_PER_TURN_MAX:
            return False
        if self._idle and self.is_backed_up(holder.line):
            return False
        return self.shares.may_take(holder, is_only_service=self._schema.value.service_count <= 1)
