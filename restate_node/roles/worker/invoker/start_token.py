"""Makes an invocation run pay one token of `invocation-throttling`, at the time of its start.

    the run has a token ─┬▶ its attempt begins at once: the token is spent
                         └▶ it waits for a worker: the token goes back, and the start is deferred
    the run has none ─────▶ the pool of workers takes one with the slot; for a service, the run does

A run gets a token with its slot (`slots`), and after a long pause (`back_off`). A quick retry needs
none, unless it has to wait for a worker. Some cancelled invocations need none: see
`passes_throttle`.
"""

from __future__ import annotations

import asyncio

from restate_node.cluster.destination import Destination
from restate_node.protocol.invocation.fair_share import SlotOwner
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.partition.rows.journal_table import has_cancel_signal
from restate_node.roles.worker.invoker import job_gate
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.worker_pool.held_tokens import Token


def passes_throttle(invocation: RawInvocationId, context: RunContext) -> bool:
    """Whether the invocation is cancelled, and may start without a token.

    A handler that has stored a command must undo its work promptly, and a cancelled job does not
    begin. Any other handler may never have run: a cancelled backlog would then start all at once.
    """
    if not has_cancel_signal(context.store, invocation):
        return False
    record = read_invocation(context.store, invocation)
    # The first command is the input.
    return record is None or record.commands > 1 or job_gate.is_job(invocation, record, context)


class StartToken:
    """Tracks whether an invocation run holds or owes a throttle token for its next attempt.

    It exists only if `invocation-throttling` is set.
    """

    def __init__(
        self,
        invocation: RawInvocationId,
        holder: SlotOwner,
        context: RunContext,
        *,
        is_held: bool,
    ) -> None:
        """Start to track the token. `is_held` says that the run already has one."""
        throttles = context.services.throttles
        assert throttles.starts and throttles.retries, "the node has a throttle"
        self._starts, self._retries = throttles.starts, throttles.retries
        self._invocation = invocation
        self._holder = holder
        self._context = context
        self._is_held = is_held
        self._is_owed = True
        self._wants_worker = False
        self.is_awaited = False
        """Whether the run waits for a token in order to call a service."""

    async def take(self, is_over: asyncio.Event) -> None:
        """Wait for the token of the next attempt, or until somebody sets `is_over`."""
        if await self._retries.take(self._invocation, is_over):
            self._is_held = self._is_owed = True

    async def has_waited_for(self, destination: Destination) -> bool:
        """Pay a throttle token for an attempt at a service, and return whether that took a wait.

        After a wait, the caller MUST look up the destination again, and repeat this call. Call it
        before an attempt on a worker, too.
        """
        if self._has_workers(destination):
            self._wants_worker = True
            if self._is_held:  # The run may wait for a lease, or for the limits of its task.
                self._context.loop.call_soon(self._give_back_if_held)
            return False
        if self._is_held or self._is_free or self._retries.take_now():
            self.started()
            return False
        self.is_awaited = True
        await self.take(asyncio.Event())
        self.is_awaited = False
        return True

    def hand_over(self, destination: Destination) -> Token | None:
        """Pass the run's throttle token on to the pool of workers.

        Returns None if the pool must take a token itself, or if the destination has no workers.
        """
        if not self._has_workers(destination):
            return None
        token = self._give_back if self._is_held else (lambda: None) if self._is_free else None
        self._is_held, self._is_owed = False, True
        return token

    def started(self) -> None:
        """Record that an attempt has begun, so that a quick retry is free."""
        self._is_owed = False
        self.drop()

    def drop(self) -> None:
        """Forget the token and the deferred start, when the run pauses or ends."""
        self._is_held = self._wants_worker = False
        self._context.services.slots.end_deferral(self._holder, self)

    @property
    def _is_free(self) -> bool:
        return not self._is_owed or passes_throttle(self._invocation, self._context)

    def _has_workers(self, destination: Destination) -> bool:
        pool = self._context.services.pool
        return pool is not None and pool.serves(destination.deployment.uri)

    def _give_back_if_held(self) -> None:
        if self._is_held:
            self._is_held = False
            self._give_back()

    def _give_back(self) -> None:
        if self._wants_worker:
            self._context.services.slots.defer(self._holder, self)
        self._starts.give_back()
