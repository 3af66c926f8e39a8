"""One run of an invocation on its leader: attempts, until one of them gets to an end.

    ┌▶ attempt ─▶ ended or suspended ─▶ reported: done
    │      └────▶ failed ─▶ retry policy ─┬▶ pause ─┐       paused or killed ─▶ reported: done
    └─────────────────────────────────────┴─────────┘

The next attempt begins only when all reports of the former one are stored, because it replays them.
The run counts the reports that were stored.

Drives `protocol.invocation.retry`.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Final

import structlog

from restate_node.protocol.invocation.retry import (
    Kill,
    NextStep,
    PauseInvocation,
    RetryAfter,
    RetryPolicy,
    next_step,
)
from restate_node.protocol.partition import tables
from restate_node.protocol.partition.effects import Stored
from restate_node.protocol.partition.flow.tree import read_ticket
from restate_node.protocol.partition.invocation_table import (
    InvocationRecord,
    Stage,
    read_invocation,
)
from restate_node.protocol.partition.journal_events import last_transient_error
from restate_node.protocol.partition.journal_table import (
    read_journal,
)
from restate_node.protocol.partition.lifecycle import owner_of
from restate_node.protocol.partition.tables import StateOwner, TableReader
from restate_node.protocol.partition.value_table import size_of
from restate_node.roles.worker.invoker.attempt import Attempt, Reported
from restate_node.roles.worker.invoker.attempt_span import AttemptSpan
from restate_node.roles.worker.invoker.context import RunLog, Services
from restate_node.roles.worker.invoker.events import describe_failure, paused, transient_error
from restate_node.roles.worker.invoker.place import AttemptPlace
from restate_node.roles.worker.invoker.sender import Sender
from restate_node.roles.worker.invoker.spans import InvocationSpans, trace_headers
from restate_node.roles.worker.observer import InvocationObserver
from restate_node.runtime.ports import Clock
from restate_node.runtime.services import Headers
from restate_node.runtime.tasks import TaskCenter
from restate_node.types.attempts import (
    ATTEMPT_FAILED,
    PROTOCOL_VERSION_MAX,
    PROTOCOL_VERSION_MIN,
    AttemptFailure,
    ErrorCode,
    SessionBegin,
)
from restate_node.types.invocations import Failure, RawInvocationId, id_text
from restate_node.types.large_values import Piece
from restate_node.types.schema import ResolvedHandler
from restate_node.types.wal import (
    AttemptProgress,
    BackingOff,
    Failed,
    JournalEvent,
    Paused,
    RunEnd,
    SendingRun,
)

logger = structlog.get_logger(__name__)

HTTP_ERRORS: Final = range(400, 570)
"""Higher codes belong to the service protocol, and callers do not get them."""
SLOT_KEPT_MS_MAX: Final = 1500
"""For a longer pause between attempts, an invocation in a scope frees its slots."""


class RunIsOver(Exception):
    """The tables say that this run is no longer wanted."""


class InvocationRun:
    """`drive` is its task; the properties are for introspection."""

    def __init__(
        self,
        invocation: RawInvocationId,
        number: int,
        store: TableReader,
        services: Services,
        log: RunLog,
        tasks: TaskCenter,
        clock: Clock,
        rng: Random,
        observer: InvocationObserver,
    ) -> None:
        self.invocation = invocation
        self.number = number
        self._store = store
        self._services = services
        self._log = log
        self._tasks = tasks
        self._clock = clock
        self._rng = rng
        self._observer = observer
        self._span: AttemptSpan | None = None
        self._end: RunEnd | None = None
        self._memory = services.memory.share()
        self._unwritten = 0
        """Reports that are on their way to the log, and in memory."""
        self._reports = 0
        """Written and not stored yet."""
        self._stored = asyncio.Event()
        self._go_on = asyncio.Event()
        self._trace: Headers | None = None
        """The trace headers. They are cached, because the input that has them may be large."""
        self.attempt: Attempt | None = None
        self.failures = 0
        """Attempts in a row that failed without progress."""
        self.retry_count = 0
        self.last_failure: AttemptFailure | None = None
        self.last_start_ms: int | None = None
        self.next_retry_ms: int | None = None
        self.deployment: str | None = None
        self.server: str | None = None
        self.queued: tuple[str, int] | None = None
        """While the run waits for its turn: its service, and since when."""

    def note_queued(self) -> None:
        """The run cannot begin at once."""
        if (record := read_invocation(self._store, self.invocation)) is not None:
            self.queued = record.target.service, record.modified_at_ms

    async def drive(self) -> None:
        """Retry until an end is reported. Cancellation-safe: the journal has the progress."""
        self.queued = None
        try:
            while True:
                spans = self._observer.spans
                if spans is None or spans.is_paused:
                    result = await self._try()
                else:
                    result = await self._try_in_span(spans)
                if isinstance(result, Reported):
                    return
                if self._end_after(result):
                    return
                await self._wait_for_retry()
        except RunIsOver:
            return

    # ------------------------------------------------------------ what the log says

    def report(self, progress: AttemptProgress) -> None:
        """Write a report of this run."""
        if self._span is not None:
            progress = self._span.reported(progress)
        self._log.report(progress, self._written)
        self._end = progress.end
        self._reports += 1
        self._unwritten += 1

    def _written(self) -> None:
        self._unwritten -= 1
        if not self._unwritten:
            self._memory.clear()

    async def room(self) -> None:
        """See `Reporter`."""
        await self._log.room()

    @property
    def takes_pieces(self) -> bool:
        """See `Reporter`."""
        return self._log.takes_pieces

    async def write_piece(self, piece: Piece) -> None:
        """See `Reporter`."""
        async with self._services.memory.pieces.place():
            await self._log.write_piece(piece, SendingRun(self.invocation, self.number))
        self._memory.reuse(len(piece.content))

    def stored(self, effect: Stored) -> None:
        """Entries are in the journal."""
        if effect.is_report:
            self._reports -= 1
            self._stored.set()
        if self.attempt is not None:
            self.attempt.stored(effect)

    def go_on(self) -> None:
        """Begin the next attempt now."""
        self._go_on.set()

    # ------------------------------------------------------------ attempts

    async def _try_in_span(self, spans: InvocationSpans) -> Reported | AttemptFailure:
        span = self._span = spans.attempt(self.invocation, self._record())
        result = None
        try:
            result = await self._try()
            return result
        finally:
            self._span = None
            span.end(result if isinstance(result, AttemptFailure) else None)

    async def _try(self) -> Reported | AttemptFailure:
        record = self._record()
        began_s = self._observer.attempt_began()
        if record.target.scope and not self.retry_count:
            self._continue_counts(record)
        place = self._place(record)
        if isinstance(place, AttemptFailure):
            return place
        if self._span is not None:
            place = self._span.placed(place)
        self.deployment = place.deployment.id
        self.last_start_ms, self.next_retry_ms = self._clock.unix_ms(), None
        attempt = self.attempt = Attempt(
            self.invocation,
            self.number,
            place,
            self._services,
            self,
            partial(Sender, self._store, self._tasks, self._services.memory),
            self._memory,
            self._clock,
            self._rng,
        )
        try:
            result = await attempt.drive(lambda: self._begin(place))
        finally:
            if not self._unwritten:
                self._memory.clear()
            self.attempt = None
            self.server = attempt.server or self.server
            self._observer.attempt_ended(began_s, self._end)
        outcome = type(result).__name__.lower()
        logger.debug("attempt ended", invocation=id_text(self.invocation), outcome=outcome)
        if attempt.has_reported:
            self.failures = 0
        return result

    def _continue_counts(self, record: InvocationRecord) -> None:
        """The run before this one may have ended only to free its slots."""
        ticket = read_ticket(self._store, self.invocation)
        if ticket is not None and (backoff := ticket.backoff) is not None:
            self.retry_count = backoff.retry_count
            self.failures = backoff.failures if ticket.commands == record.commands else 0

    def _record(self) -> InvocationRecord:
        record = read_invocation(self._store, self.invocation)
        if record is None or record.stage is not Stage.INVOKED or record.run != self.number:
            raise RunIsOver
        return record

    def _place(self, record: InvocationRecord) -> AttemptPlace | AttemptFailure:
        schema, target = self._services.schema.value, record.target
        pinned = record.pinned
        handler = schema.handler(
            target.service,
            target.handler,
            self._services.defaults,
            None if pinned is None else pinned.deployment,
        )
        deployment = None if handler is None else schema.deployment(handler.deployment)
        if handler is None or deployment is None:
            where = "" if pinned is None else f" in deployment {pinned.deployment}"
            text = f"{target.service}/{target.handler} is not registered{where}: register it"
            return AttemptFailure(500, text, error_code=ErrorCode.NO_DEPLOYMENT)
        version = min(PROTOCOL_VERSION_MAX, deployment.protocol_version_max)
        if pinned is not None and pinned.protocol_version <= deployment.protocol_version_max:
            version = pinned.protocol_version
        if version < max(PROTOCOL_VERSION_MIN, deployment.protocol_version_min):
            text = f"{deployment.uri} and this server have no protocol version in common"
            return AttemptFailure(500, text, error_code=ErrorCode.NO_DEPLOYMENT)
        if self._trace is None:
            self._trace = trace_headers(self._store, self.invocation)
        return AttemptPlace(deployment, handler, version, pinned is None, target.key, self._trace)

    def _begin(self, place: AttemptPlace) -> SessionBegin:
        record = self._record()
        journal = read_journal(self._store, self.invocation, record.entries)
        state, is_partial = self._eager_state(record, place.handler)
        return SessionBegin(
            self.invocation,
            place.protocol_version,
            journal,
            state,
            is_partial,
            record.target.key,
            self.failures,
            max(0, self._clock.unix_ms() - record.modified_at_ms),
            record.random_seed,
            record.idempotency_key,
            place.is_bidirectional,
            scope=record.target.scope,
            limit_key=record.limit_key,
        )

    def _eager_state(
        self, record: InvocationRecord, handler: ResolvedHandler
    ) -> tuple[list[tuple[str, bytes]], bool]:
        """The state of the object that is sent with the start. True if it may be incomplete."""
        if not record.target.kind.is_keyed:
            return [], False
        owner = owner_of(self.invocation, record)
        state: list[tuple[str, bytes]] = []
        room_bytes = self._services.options.eager_state_size_limit_bytes
        for name, value in _preloaded(self._store, owner, handler.preload):
            room_bytes -= len(name) + size_of(self._store, value)
            if room_bytes < 0:
                return state, True
            state.append((name, value))
        return state, handler.preload is not None

    # ------------------------------------------------------------ failures

    def _end_after(self, failure: AttemptFailure) -> bool:
        """Note the failure; True when it ends the run."""
        self.failures += 1
        self.retry_count += 1
        events = self._events(failure)
        self.last_failure = failure
        step = next_step(self._policy(), self.failures, failure, self._rng.random())
        self._observer.attempt_failed(is_retried=isinstance(step, RetryAfter))
        target = self._record().target
        logger.warning(
            "attempt failed",
            handler=f"{target.service}/{target.handler}",
            invocation=id_text(self.invocation),
            deployment=self.deployment,
            error_code=failure.error_code.value,
            reason=failure.message[:500],
            attempts=self.failures,
            then=_shown(step),
        )
        match step:
            case RetryAfter(delay_ms) if target.scope and delay_ms > SLOT_KEPT_MS_MAX:
                until_ms = min(self._clock.unix_ms() + delay_ms, sys.maxsize)
                self._note(events, BackingOff(until_ms, self.retry_count, self.failures))
            case RetryAfter(delay_ms):
                self.next_retry_ms = self._clock.unix_ms() + delay_ms
                if events:
                    self._note(events, None)
                return False
            case PauseInvocation():
                self._note((*events, paused(failure)), Paused())
            case Kill():
                code = failure.code if failure.code in HTTP_ERRORS else ATTEMPT_FAILED
                self._note(events, Failed(Failure(code, failure.message)))
        return True

    def _events(self, failure: AttemptFailure) -> tuple[JournalEvent, ...]:
        """The events to store. Consecutive failures of the same kind share one event."""
        last = self.last_failure
        is_same = last is not None and (last.code, last.message) == (failure.code, failure.message)
        if last is None and self.retry_count > 1:  # The last failure ended the run before this one.
            noted = last_transient_error(self._store, self.invocation, self._record()) or {}
            is_same = describe_failure(failure).items() <= noted.items()
        return () if is_same else (transient_error(failure),)

    def _note(self, events: tuple[JournalEvent, ...], end: RunEnd | None) -> None:
        self.report(AttemptProgress(self.invocation, self.number, (), None, end, events))

    def _policy(self) -> RetryPolicy:
        record = self._record()
        target, pinned = record.target, record.pinned
        where = None if pinned is None else pinned.deployment
        schema, defaults = self._services.schema.value, self._services.defaults
        handler = schema.handler(target.service, target.handler, defaults, where)
        retry = defaults.retry if handler is None else handler.retry
        return RetryPolicy(
            retry.initial_interval_ms,
            retry.exponentiation_factor,
            retry.interval_max_ms,
            retry.attempts_max,
            retry.on_attempts_max,
        )

    async def _wait_for_retry(self) -> None:
        self._go_on.clear()
        assert self.next_retry_ms is not None, "it is known when to try again"
        try:
            async with asyncio.timeout((self.next_retry_ms - self._clock.unix_ms()) / 1000):
                await self._go_on.wait()
        except TimeoutError:
            pass
        while self._reports:
            self._stored.clear()
            await self._stored.wait()


def _shown(step: NextStep) -> str:
    """Describe the step after a failed attempt, for the log."""
    match step:
        case RetryAfter(delay_ms):
            return f"retry in {delay_ms / 1000:.1f} s"
        case PauseInvocation():
            return "the invocation is paused"
        case Kill():
            return "the invocation has failed"


def _preloaded(
    store: TableReader, owner: StateOwner, keys: tuple[str, ...] | None
) -> Iterator[tuple[str, bytes]]:
    """The existing state entries with these keys; all entries if `keys` is None."""
    if keys is None:
        yield from ((entry.name, entry.value) for entry in tables.state_of(store, owner))
        return
    for key in dict.fromkeys(keys):
        value = tables.read_state(store, owner, key)
        if value is not None:
            yield key, value
