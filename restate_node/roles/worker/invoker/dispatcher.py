"""Chooses the worker for the next attempt of a run that has met a fault, and finds out whether a
lost link was a crash.

    a worker holds its lease     that one, when it is connected
    two workers have crashed     one that runs no other suspect, if there is one in time
    otherwise                    any

Drives `protocol.invocation.crashes`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import Final

from msgspec.structs import replace

from restate_node.cluster.destination import Destination
from restate_node.protocol.invocation.crashes import (
    Crash,
    crash_of,
    isolation_wait_s,
    unseen_crash,
)
from restate_node.protocol.invocation.interruptions import Interrupted
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.workers.leases import DEAD_NODE_LEASE_S
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.invoker.failures import FailureTracker
from restate_node.roles.worker.invoker.leases import TermLeases
from restate_node.roles.worker.invoker.reports import RunReporter
from restate_node.roles.worker.invoker.run_journal import RunJournal
from restate_node.roles.worker.invoker.start_token import passes_throttle
from restate_node.runtime.services import (
    DispatchInfo,
    Exchange,
    FailureCause,
    RequestHead,
    ServiceError,
)
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.execution.attempts import ATTEMPT_FAILED, AttemptFailure, ErrorCode
from restate_node.types.execution.invocations import CANCELLED, RawInvocationId
from restate_node.types.execution.progress import Failed
from restate_node.types.messages.workers import HolderState
from restate_node.types.wal import AttemptProgress
from restate_node.types.workers.link import MOVED
from restate_node.worker_pool.held_tokens import Token
from restate_node.worker_pool.link_exchange import ProcessId
from restate_node.worker_pool.pool import WorkerPool
from restate_node.worker_pool.wait_queue import Redirect

POLL_S: Final = 1.0
DECLINED_PAUSE_S: Final = 0.01
"""The pause after a declined attempt. Meanwhile the worker's new limit, or the end of its lease,
reaches this node.
"""


class Dispatcher:
    """Decides when and on which worker an invocation's run makes its attempts.

    Only a run that has met a fault has a dispatcher.
    """

    def __init__(
        self,
        invocation: RawInvocationId,
        run: int,
        leases: TermLeases,
        context: RunContext,
        journal: RunJournal,
        reporter: RunReporter,
        *,
        is_inherited: bool,
    ) -> None:
        """Create the dispatcher. `is_inherited`: an earlier leader may have made attempts."""
        self._invocation = invocation
        self._run = run
        self._leases = leases
        self._journal = journal
        self._reporter = reporter
        self._context = context
        self._is_inherited = is_inherited
        self._has_timed_out = False
        self._was_declined = False
        """A worker has handed the last attempt back."""
        self._follows_unseen_crash = False
        """A worker has crashed, and no leader saw it. The log must then show that the next attempt
        has begun, before that attempt can end this node.
        """
        self._dispatch: DispatchInfo = leases.dispatch
        """What the pool of workers needs to know about the next attempt."""

    @property
    def has_holder(self) -> bool:
        """Whether the next attempt goes to a worker that may still run a step."""
        return bool(self._dispatch.holder)

    async def choose(
        self,
        record: InvocationRecord,
        usual: Destination,
        suspicion: int,
        *,
        is_single: bool,
        had_no_link: bool,
    ) -> Destination | AttemptFailure | Crash | Failed:
        """Wait until an attempt may begin. Return its destination, or why it cannot be made.

        `is_single` says that the invocation may have only one attempt. `had_no_link` says that a
        worker may have run the invocation's step while this leader had no link to that worker.
        """
        chosen = await self._wait_for_holder(record, usual, suspicion)
        is_single = is_single and not usual.handler.is_session  # A session would start over.
        if isinstance(chosen, Crash) and is_single:
            return replace(chosen, has_started=self._journal.may_have_open_step())
        if not isinstance(chosen, Destination):
            return chosen
        if is_single and had_no_link and self._has_lost_step(record.target.service):
            return unseen_crash(suspicion)
        is_idle_job = usual.handler.is_task and not self.has_holder
        if (
            is_idle_job
            and self._leases.is_cancelled(self._invocation)
            and self._journal.may_have_open_step()
        ):
            return Failed(CANCELLED)
        return chosen

    async def open(
        self,
        destination: Destination,
        head: RequestHead,
        failures: FailureTracker | None,
        redirect: Redirect | None,
        token: Token | None,
    ) -> Exchange:
        """Begin the exchange with a worker, and wait until the journal has all that its replay
        needs. The attempt MUST read the journal next. Raises ServiceUnreachable.
        """
        suspicion = 0 if failures is None else failures.suspicion
        exchange = await self._open_in_pool(destination, head, suspicion, redirect, token)
        try:
            if self._follows_unseen_crash:
                events = (
                    failures.counted_in_advance() if failures and self._dispatch.is_isolated else ()
                )
                pin = destination.pin
                self._reporter.write(
                    AttemptProgress(self._invocation, self._run, (), pin, None, events)
                )
                await self._reporter.all_stored()
            await self._leases.results_stored(self._invocation)
        except BaseException:
            exchange.abort()
            raise
        return exchange

    async def outcome_of(
        self,
        error: ServiceError,
        worker: ProcessId | None,
        destination: Destination,
        suspicion: int,
        *,
        was_answered: bool,
    ) -> Interrupted | AttemptFailure | Crash | None:
        """Decide what follows an attempt that a worker has declined, or whose link is lost.

        Returns None if the caller should just try again. `was_answered` says that the worker had
        begun the attempt.
        """
        await self._reporter.all_stored()
        if error.cause is FailureCause.DECLINED:
            return await self._pause_after_decline()
        assert worker is not None, "the attempt had a worker"
        loss = await self._judge_disconnect(error, worker, destination, suspicion)
        if not isinstance(loss, Crash):
            return loss
        # The holder of the lease may have been running a step of an earlier attempt.
        has_joined = self.has_holder and self._journal.may_have_open_step()
        return replace(loss, has_started=was_answered or has_joined)

    async def _wait_for_holder(
        self, record: InvocationRecord, usual: Destination, suspicion: int
    ) -> Destination | AttemptFailure | Crash:
        """Wait until the invocation's lease has a connected holder or none, and set `_dispatch`."""
        try:
            async with asyncio.timeout(usual.handler.step_timeout_ms / 1000 + DEAD_NODE_LEASE_S):
                if await self._has_lost_worker(record):
                    return unseen_crash(suspicion)
                holder, destination = await self._holder(record)
        except TimeoutError:
            self._has_timed_out = True
            return _blocked(usual)
        has_waited, self._was_declined = self._was_declined, False
        has_throttle = self._context.services.throttles.starts is not None
        self._dispatch = replace(
            self._leases.dispatch,
            holder=holder,
            is_suspect=suspicion > 0,
            has_waited=has_waited,
            is_resumed=record.entries > 1,
            is_cancelled=self._leases.is_cancelled(self._invocation),
            is_throttled=has_throttle and not passes_throttle(self._invocation, self._context),
        )
        return destination

    async def _open_in_pool(
        self,
        destination: Destination,
        head: RequestHead,
        suspicion: int,
        redirect: Redirect | None,
        token: Token | None,
    ) -> Exchange:
        """Wait for a slot, and begin the exchange. Raises ServiceUnreachable."""
        pool, uri = self._context.services.pool, destination.deployment.uri
        assert pool is not None, "leases need a pool"
        dispatch = self._dispatch
        if (wait_s := isolation_wait_s(suspicion)) and not dispatch.holder:
            service = destination.handler.service
            self._dispatch = replace(dispatch, is_isolated=True)
            with suppress(TimeoutError):
                async with _unless_moving(wait_s, pool, uri, service):
                    return await pool.open(
                        destination.address, replace(head, dispatch=self._dispatch), None, token
                    )
            self._dispatch, token = replace(dispatch, has_waited=True), None
        if self._follows_unseen_crash:  # The run pins it before it begins.
            redirect = None
        head = replace(head, dispatch=self._dispatch)
        return await pool.open(destination.address, head, redirect, token)

    async def _pause_after_decline(self) -> None:
        """Record that the worker has handed the attempt back, and pause before the next one."""
        self._leases.unreleased.pop(self._invocation, None)
        self._was_declined = True
        await asyncio.sleep(DECLINED_PAUSE_S)

    async def _judge_disconnect(
        self, error: ServiceError, lost: ProcessId, destination: Destination, suspicion: int
    ) -> Interrupted | AttemptFailure | Crash:
        """Wait to learn whether a lost worker has crashed.

        If it reconnects, the attempt was only interrupted. If it loses its leases, it has crashed.
        """
        try:
            async with asyncio.timeout(
                destination.handler.step_timeout_ms / 1000 + DEAD_NODE_LEASE_S
            ):
                is_back = await self._leases.has_reconnected(lost)
        except TimeoutError:
            return _blocked(destination)
        is_shared = error.cause is FailureCause.DISCONNECTED_SHARED
        crash = crash_of(str(error), suspicion, is_shared=is_shared)
        return Interrupted(replace(crash.failure, suspicion=suspicion)) if is_back else crash

    def _has_lost_step(self, service: str) -> bool:
        """Whether the journal has an open step whose worker has crashed."""
        if self._leases.holder_of(self._invocation, service) is not None:
            return False
        has_crashed = self._leases.has_crashed_holder(self._invocation)
        return has_crashed and self._journal.may_have_open_step()

    async def _has_lost_worker(self, record: InvocationRecord) -> bool:
        """Whether a run inherited from an earlier leader has lost its worker in a crash.

        It first learns the leases from earlier leadership terms. It also does that for a paused or
        retried invocation, which may have such a lease too.
        """
        if not (self._is_inherited or record.events):
            return False
        has_crashed = await self._leases.learn(self._invocation, record.target.service)
        was_inherited, self._is_inherited = self._is_inherited, False
        if has_crashed and was_inherited:
            self._follows_unseen_crash = True
            return record.pinned is not None
        return False

    async def _holder(self, record: InvocationRecord) -> tuple[str, Destination | AttemptFailure]:
        leases, destinations = self._leases, self._context.destinations
        while (holder := leases.holder_of(self._invocation, record.target.service)) is not None:
            destination = destinations.at(holder.uri, record.target, record.pinned)
            if destination is None:  # An operator has moved the invocation to other code.
                leases.release(holder, self._invocation, "" if self._has_timed_out else MOVED)
            elif holder.state is HolderState.CONNECTED:
                return holder.process, destination
            await wait_at_most(POLL_S, leases.table.changed(leases.table.revision))
        return "", destinations.find(record.target, record.pinned)


@asynccontextmanager
async def _unless_moving(
    seconds: float, pool: WorkerPool, uri: str, service: str
) -> AsyncGenerator[None]:
    """Time out if the queue of crash suspects has not moved for `seconds`, although it has workers
    and no throttle holds it back.
    """
    loop = asyncio.get_running_loop()

    def tick(still_s: float, before: int) -> None:
        nonlocal timer
        waiting = pool.waiting_suspects(uri)
        is_held_back = not pool.has_workers(uri, service) or pool.suspects_wait_for_token(uri)
        if waiting < before or is_held_back:
            still_s = 0
        if still_s >= seconds:
            limit.reschedule(loop.time())
        else:
            timer = loop.call_later(POLL_S, tick, still_s + POLL_S, waiting)

    async with asyncio.timeout(None) as limit:
        timer = loop.call_soon(tick, 0, 0)
        try:
            yield
        finally:
            timer.cancel()


def _blocked(destination: Destination) -> AttemptFailure:
    text = f"a worker of {destination.shown_uri} is alive and keeps its lease, but takes no attempt"
    return AttemptFailure(ATTEMPT_FAILED, text, error_code=ErrorCode.ABORTED)
