"""One attempt: the session of an invocation over an exchange with its service.

    open ─▶ journal is read, Start and replay are sent ─▶ ┌ receive ─▶ session ─▶ report
                                                          └ stored ──▶ session ─▶ send
    silent for the inactivity timeout ─▶ finish: asks the SDK to suspend
    silent for the abort timeout after that ─▶ abort

The attempt reads the journal and begins to listen for stored entries in the same turn of the loop.
So the SDK gets each entry once: in the replay, or as a notification.

The session sees only references to large values: a `ValueCutter` takes the values out of what the
SDK sends, and the `Sender` puts them into what the SDK gets.

Drives `protocol.invocation.session`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Final, TypeAlias, assert_never

from restate_node.protocol.invocation import session as said
from restate_node.protocol.invocation.session import Session, SessionOptions
from restate_node.protocol.log.record_limit import RecordTooLarge
from restate_node.protocol.partition.effects import Stored
from restate_node.protocol.partition.value_table import ValueDeleted
from restate_node.roles.worker.invoker.commands import (
    WITH_TARGET,
    CommandRefused,
    check,
    checked_scope,
    look_up,
)
from restate_node.roles.worker.invoker.context import Reporter, Services
from restate_node.roles.worker.invoker.place import BODY_SHOWN_MAX, AttemptPlace
from restate_node.roles.worker.invoker.sender import Sender
from restate_node.runtime.memory_budget import Share
from restate_node.runtime.ports import Clock
from restate_node.runtime.services import (
    Exchange,
    ResponseHead,
    ServiceError,
)
from restate_node.types.attempts import (
    ATTEMPT_FAILED,
    AttemptFailure,
    ErrorCode,
    FailureBehavior,
    SessionBegin,
)
from restate_node.types.invocations import RawInvocationId
from restate_node.types.journal import AwaitPoint, Entry
from restate_node.types.journal_commands import Call
from restate_node.types.large_values import MARK, PIECE_BYTES, Piece, Reference, new_reference
from restate_node.types.wal import (
    AttemptProgress,
    Completed,
    Pinned,
    ProposedEntry,
    RunEnd,
    Suspended,
)
from restate_node.wire.service_pieces import ValueCutter

REPORT_BYTES_MAX: Final = 1024 * 1024
"""Entries that arrive together are reported in one record up to this size. A larger entry gets a
record of its own, so that the log does not refuse it because of the entries beside it.
"""
REPORT_ENTRIES_MAX: Final = 32
"""A replica applies a report in one go, and an entry, such as a call, takes up to 0.2 ms."""
READ_BYTES_MAX: Final = 32 * 1024
PARSED_BYTES_MAX: Final = 2 * 1024
"""In one turn of the loop: bytes of a large message, and bytes of small messages."""


class Reported:
    """The attempt has reported the end of the run to the log; the state machine does the rest."""


AttemptResult: TypeAlias = Reported | AttemptFailure


def in_pieces(entries: list[ProposedEntry]) -> list[tuple[ProposedEntry, ...]]:
    """The entries in order, cut into reports; at least one, which may be empty."""
    pieces: list[list[ProposedEntry]] = [[]]
    room = REPORT_BYTES_MAX
    for entry in entries:
        room -= len(entry.payload)
        if (room < 0 and pieces[-1]) or len(pieces[-1]) == REPORT_ENTRIES_MAX:
            pieces.append([])
            room = REPORT_BYTES_MAX - len(entry.payload)
        pieces[-1].append(entry)
    return [tuple(piece) for piece in pieces]


def _payload_bytes(beginning: SessionBegin) -> int:
    """The size of journal and state together. Large values are sent piece by piece."""
    payloads = [entry.payload for entry in beginning.journal]
    payloads += [value for _, value in beginning.state]
    has_large = any(MARK in payload for payload in payloads)
    return sum(map(len, payloads)) + (PIECE_BYTES if has_large else 0)


class Attempt:
    """One attempt of one run."""

    def __init__(
        self,
        invocation: RawInvocationId,
        run: int,
        place: AttemptPlace,
        services: Services,
        reporter: Reporter,
        new_sender: Callable[[Exchange], Sender],
        memory: Share,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._invocation = invocation
        self._run = run
        self._place = place
        self._services = services
        self._reporter = reporter
        self._memory = memory
        self._clock = clock
        self._rng = rng
        self._loop = asyncio.get_running_loop()
        self._session: Session | None = None
        self._exchange: Exchange | None = None
        self._new_sender = new_sender
        self._sender: Sender | None = None
        self._acknowledge: deque[int] = deque()
        self._last_activity = self._loop.time()
        self._asked_to_suspend = False
        self._is_aborted = False
        self._is_over = False
        """The exchange ended in order."""
        self._watch: asyncio.TimerHandle | None = None
        self._pins = place.pins
        self.has_reported = False
        self.server: str | None = None
        """Name and version of the SDK."""
        self.awaiting: AwaitPoint | None = None
        """What the handler waits for, if its SDK reports it."""
        self._replayed = 0
        self.told = 0
        """How many entries of the journal were sent to the SDK; the first `_replayed` of them in
        the replay.
        """

    async def drive(self, begin: Callable[[], SessionBegin]) -> AttemptResult:
        """Run to the end of the attempt. `begin` reads the journal, once the connection is open.

        Cancellation aborts the exchange; what was reported may be stored all the same.
        """
        try:
            return await self._converse(begin)
        except ServiceError as error:
            return self._why(error)
        except ValueDeleted as error:
            return AttemptFailure(ATTEMPT_FAILED, str(error), error_code=ErrorCode.ATTEMPT_FAILED)
        except CommandRefused as error:
            return error.failure
        except RecordTooLarge as error:
            behavior = FailureBehavior.RETRY if error.is_temporary else FailureBehavior.FAIL
            return AttemptFailure(
                ATTEMPT_FAILED,
                str(error),
                behavior=behavior,
                error_code=ErrorCode.MESSAGE_TOO_LARGE,
            )
        finally:
            self._session = None
            if self._sender is not None:
                self._sender.close()
            if self._watch is not None:
                self._watch.cancel()
            if self._exchange is not None and not self._is_over:
                self._exchange.abort()

    def stored(self, effect: Stored) -> None:
        """Notify the SDK that entries of the run are stored in the journal."""
        session, sender = self._session, self._sender
        if session is None or sender is None:
            return
        self._last_activity = self._loop.time()
        if session.may_send:
            self.told = max(self.told, effect.entries)
        out = [session.notify(entry) for entry in effect.notifications]
        while self._acknowledge and self._acknowledge[0] < effect.commands:
            out.append(session.acknowledge(self._acknowledge.popleft()))
        if data := b"".join(out):
            sender.send(data)

    # ------------------------------------------------------------ the conversation

    async def _converse(self, begin: Callable[[], SessionBegin]) -> AttemptResult:
        place, transport = self._place, self._services.transport
        exchange = await transport.open(place.address(), place.head(self._invocation))
        self._exchange = exchange
        self._sender = sender = self._new_sender(exchange)
        session = await self._open(begin, sender)
        if not place.is_bidirectional:
            session.finish()
            sender.finish()
        if self._memory.size_bytes:
            await exchange.drained()
            self._memory.clear()
        refusal = await self._check(await exchange.response())
        return refusal or await self._listen(session, exchange)

    async def _open(self, begin: Callable[[], SessionBegin], sender: Sender) -> Session:
        """Send the journal, and keep no reference to it: it may be large, and a handler may run for
        days.
        """
        options = SessionOptions(message_bytes_max=self._services.options.message_size_limit_bytes)
        beginning = begin()
        while not self._memory.hold_now(size_bytes := _payload_bytes(beginning)):
            del beginning  # others need the memory, and the journal may change meanwhile
            await self._memory.hold(size_bytes)
            beginning = begin()
        self.told = self._replayed = len(beginning.journal)
        self._session = session = Session(beginning, self._services.frames, options)
        del beginning
        self._last_activity = self._loop.time()
        self._watch = self._loop.call_later(self._timeout_s(), self._look)
        await sender.open(session.opening())
        return session

    async def _listen(self, session: Session, exchange: Exchange) -> AttemptResult:
        limit = self._services.options.message_size_limit_bytes
        cutter = ValueCutter(limit if self._reporter.takes_pieces else 0, self._new_reference)
        while True:
            data = await exchange.receive()
            self._last_activity = self._loop.time()
            await self._memory.hold(self._memory.payload_bytes + len(data))
            result = await self._hear(session, cutter, data)
            if result is not None:
                self._is_over = True
                exchange.release()
                return result
            assert data, "a stream that ends is an event"
            del data  # free it: the next read may wait for a long time

    async def _hear(
        self, session: Session, cutter: ValueCutter, data: bytes
    ) -> AttemptResult | None:
        """Decode bytes from the SDK and report them. Empty bytes mark the end of the stream."""
        if not data:
            return await self._act(session.receive(cutter.withheld) + session.stream_ended())
        for start in range(0, len(data), READ_BYTES_MAX):
            if start:
                await asyncio.sleep(0)  # spread large input over several turns of the loop
            for part in cutter.receive(data[start : start + READ_BYTES_MAX]):
                if isinstance(part, Piece):
                    await self._reporter.write_piece(part)
                    self._last_activity = self._loop.time()
                elif (result := await self._parse(session, part)) is not None:
                    return result
        return None

    async def _parse(self, session: Session, data: bytes) -> AttemptResult | None:
        for start in range(0, len(data), PARSED_BYTES_MAX):
            events = session.receive(data[start : start + PARSED_BYTES_MAX])
            if (result := await self._act(events)) is not None:
                return result
            if events and start + PARSED_BYTES_MAX < len(data):
                await asyncio.sleep(0)
        return None

    async def _act(self, events: list[said.SessionEvent]) -> AttemptResult | None:
        if not events:
            return None
        if self._memory.size_bytes:
            await asyncio.sleep(0)
        await self._reporter.room()
        return self._take(events)

    def _new_reference(self) -> Reference:
        return new_reference(self._rng, self._clock.monotonic())

    def _take(self, events: list[said.SessionEvent]) -> AttemptResult | None:
        """Report entries that arrived together in one record."""
        entries: list[ProposedEntry] = []
        end: RunEnd | None = None
        failure: AttemptFailure | None = None
        for event in events:
            match event:
                case said.EntriesProposed(proposed, acknowledge):
                    entries += [self._proposed(entry) for entry in proposed]
                    self._acknowledge.extend(acknowledge)
                    self.awaiting = None
                case said.Awaiting(point):
                    self.awaiting = point
                case said.AttemptEnded():
                    end = Completed()
                case said.AttemptSuspended(point):
                    end = Suspended(point, self._told_before_it_suspended())
                case said.AttemptFailed(reason):
                    failure = reason
                case _:
                    assert_never(event)
        *pieces, last = in_pieces(entries)
        for piece in pieces:
            self._report(piece, None)
        if last or end is not None:
            self._report(last, end)
        return Reported() if end is not None else failure

    def _report(self, entries: tuple[ProposedEntry, ...], end: RunEnd | None) -> None:
        pinned = None
        if self._pins and entries:
            pinned = Pinned(self._place.deployment.id, self._place.protocol_version)
            self._pins = False
        self._reporter.report(AttemptProgress(self._invocation, self._run, entries, pinned, end))
        self.has_reported = True

    def _proposed(self, entry: Entry) -> ProposedEntry:
        check(entry.kind, self._place.handler)
        if entry.kind not in WITH_TARGET:
            return ProposedEntry(entry.kind, entry.payload)
        meaning = self._services.journal.meaning(entry)
        scope = checked_scope(meaning, self._services.cluster_format())
        callee = None
        if isinstance(meaning, Call):
            schema, defaults = self._services.schema.value, self._services.defaults
            callee = look_up(meaning, schema, defaults, self._rng)
        return ProposedEntry(entry.kind, entry.payload, callee, is_scoped=scope is not None)

    def _told_before_it_suspended(self) -> int:
        """How many entries the SDK has certainly read. If the end of the request was sent, an SDK
        reads up to there before it suspends. If it suspended on its own, only the replay is
        certain.
        """
        has_all = self._asked_to_suspend or not self._place.is_bidirectional
        return self.told if has_all else self._replayed

    # ------------------------------------------------------------ silence

    def _timeout_s(self) -> float:
        handler = self._place.handler
        if self._asked_to_suspend or not self._place.is_bidirectional:
            return handler.abort_timeout_ms / 1000
        return handler.inactivity_timeout_ms / 1000

    def _look(self) -> None:
        """Check the timeouts. The one timer is set again only when it fires, to save work."""
        session, exchange, sender = self._session, self._exchange, self._sender
        if session is None or exchange is None or sender is None:
            return
        left_s = max(self._last_activity, sender.sent_at) + self._timeout_s() - self._loop.time()
        if left_s <= 0:
            if self._asked_to_suspend or not self._place.is_bidirectional:
                self._is_aborted = True
                exchange.abort()
                return
            self._asked_to_suspend = True
            self._last_activity = self._loop.time()
            session.finish()
            sender.finish()
            left_s = self._timeout_s()
        self._watch = self._loop.call_later(max(left_s, 0.001), self._look)

    def _why(self, error: ServiceError) -> AttemptFailure:
        if not self._is_aborted:
            return AttemptFailure(500, str(error), error_code=ErrorCode.UNREACHABLE)
        waited_ms = self._place.handler.abort_timeout_ms
        text = f"{self._place.deployment.uri} was silent for the abort timeout of {waited_ms} ms"
        return AttemptFailure(500, text, error_code=ErrorCode.ABORTED)

    # ------------------------------------------------------------ HTTP

    async def _check(self, head: ResponseHead) -> AttemptFailure | None:
        """The failure, if the response does not begin a conversation of the service protocol."""
        self.server = head.header("x-restate-server")
        if self._place.is_conversation(head):
            return None
        assert self._exchange is not None, "it has just answered"
        body = b""
        while len(body) < BODY_SHOWN_MAX and (piece := await self._exchange.receive()):
            body += piece
        return self._place.refusal(head, body, self._clock.unix_ms())
