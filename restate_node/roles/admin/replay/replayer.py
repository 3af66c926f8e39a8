"""Sends journals to code, and stores nothing of what it answers.

The exchanges use connections of their own, so a service that hangs delays no call. Each carries
`CHECK_HEADER`.

A handler with explicit recovery ignores the journal and its fence, and manifests do not show that.
So the first journal of each handler goes alone, and a new command ends the exchange and the check
of that handler. The Python SDK reveals it without running the handler: with explicit recovery it
reads all steps first, and closes the stream at an unreadable one.

Drives `protocol.invocation.replay`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from restate_node.cluster.destination import BODY_SHOWN_MAX, Destination
from restate_node.protocol.invocation.check_scope import obstacle_to_replay, version_of
from restate_node.protocol.invocation.replay import Answer, Replay, has_progress
from restate_node.protocol.invocation.session import (
    AttemptFailed,
    Awaiting,
    EntriesProposed,
    Session,
)
from restate_node.runtime.services import Exchange, ExchangeBroken, ServiceError, ServiceTransport
from restate_node.types.execution.attempts import ErrorCode, SessionBegin
from restate_node.types.execution.journal import Entry
from restate_node.types.execution.replays import (
    CHECK_HEADER,
    EXPLICIT_RECOVERY,
    Journal,
    Misfit,
    MisfitCause,
    Verdict,
)
from restate_node.types.execution.schema import Deployment, Schema
from restate_node.types.ids import Version
from restate_node.wire import replay_entries, service_control

TIMEOUT_S: Final = 10.0
SILENCES_MAX: Final = 2
"""After so many replays in a row without an answer, a handler gets no more."""
PYTHON_SDK: Final = "restate-sdk-python"
_NOT_OF_AN_SDK: Final = (ErrorCode.PROTOCOL_VIOLATION, ErrorCode.MESSAGE_TOO_LARGE)


class NoAnswer(Exception):
    """The service has not answered as an SDK does."""


class _ClosedAtOnce(NoAnswer):
    """An SDK has accepted the request, and closed its stream without a message."""


class HandlerNotes(msgspec.Struct):
    """What a check has learned about the handlers so far, by `Service/handler`."""

    replays: dict[str, bool] = {}
    """False for explicit recovery."""
    silences: dict[str, int] = {}


class Replayer:
    """Serves one page of a check; any number of journals at once."""

    def __init__(
        self,
        transport: ServiceTransport,
        notes: HandlerNotes | None = None,
        timeout_s: float | None = TIMEOUT_S,
    ) -> None:
        self._transport = transport
        self._notes = notes or HandlerNotes()
        self._timeout_s = timeout_s
        self._first = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._destinations: dict[tuple[str, int], Destination] = {}

    async def verdict(self, journal: Journal, code: Deployment) -> Verdict:
        """The code must have the handler of the journal."""
        if not has_progress(journal):
            return None
        if (obstacle := obstacle_to_replay(journal, code)) is not None:
            return obstacle
        name = f"{journal.target.service}/{journal.target.handler}"
        if name not in self._notes.replays:
            async with self._first[name]:
                if name not in self._notes.replays:
                    return await self._noted(name, journal, code)
        return await self._noted(name, journal, code)

    async def _noted(self, name: str, journal: Journal, code: Deployment) -> Verdict:
        notes, replays = self._notes, self._notes.replays.get(name)
        if replays is False:
            return EXPLICIT_RECOVERY
        if notes.silences.get(name, 0) >= SILENCES_MAX:
            return _unanswered("not sent, because earlier replays of this handler got no answer")
        destination = self._destination(name, journal, code)
        try:
            if replays is None and await self._shows_explicit_recovery(journal, destination):
                verdict = EXPLICIT_RECOVERY
            else:
                verdict = await self._replay(journal, destination)
        except NoAnswer as error:
            notes.silences[name] = notes.silences.get(name, 0) + 1
            return _unanswered(str(error))
        notes.silences.pop(name, None)
        notes.replays[name] = notes.replays.get(name, True) and verdict != EXPLICIT_RECOVERY
        return verdict

    async def _shows_explicit_recovery(self, journal: Journal, destination: Destination) -> bool:
        if not (destination.deployment.sdk_version or "").startswith(PYTHON_SDK):
            return False
        entries = journal.entries[0], replay_entries.unreadable_step()
        try:
            return isinstance(await self._ask(journal, entries, destination), EntriesProposed)
        except _ClosedAtOnce:
            return True

    async def _replay(self, journal: Journal, destination: Destination) -> Verdict:
        replays = Replay(journal, replay_entries).verdict()
        try:
            entries = next(replays)
            while True:
                entries = replays.send(await self._ask(journal, entries, destination))
        except StopIteration as end:
            return end.value

    async def _ask(self, journal: Journal, entries: Sequence[Entry], to: Destination) -> Answer:
        """One exchange. Raises NoAnswer."""
        head = to.head(journal.invocation, journal.target.key, ((CHECK_HEADER, "true"),))
        session = Session(_beginning(journal, entries, to.protocol_version), service_control)
        try:
            async with asyncio.timeout(self._timeout_s):
                exchange = await self._transport.open(replace(to.address, is_for_checks=True), head)
                try:
                    await _send(session, exchange, to)
                    answer = await _first_answer(session, exchange)
                except BaseException:
                    exchange.abort()
                    raise
        except ServiceError as error:
            raise NoAnswer(str(error)) from None
        except TimeoutError:
            raise NoAnswer(f"{to.shown_uri} was silent for {self._timeout_s or 0:.0f} s") from None
        if isinstance(answer, EntriesProposed):
            exchange.abort()  # The handler is running.
        else:
            exchange.release()
        return answer

    def _destination(self, name: str, journal: Journal, code: Deployment) -> Destination:
        version, target = version_of(journal, code), journal.target
        if (name, version) not in self._destinations:
            handler = Schema(Version(0), {code.id: code}).handler(target.service, target.handler)
            assert handler is not None, f"the code has {name}"
            self._destinations[name, version] = Destination(code, handler, version, pins=False)
        return self._destinations[name, version]


def _beginning(journal: Journal, entries: Sequence[Entry], version: int) -> SessionBegin:
    """The start of a replay. It needs no state: the journal has all that the handler has read."""
    return SessionBegin(
        journal.invocation,
        version,
        entries,
        is_state_partial=True,
        key=journal.target.key,
        random_seed=journal.random_seed,
        idempotency_key=journal.idempotency_key,
        is_bidirectional=False,
        scope=journal.target.scope,
        limit_key=journal.limit_key,
    )


async def _send(session: Session, exchange: Exchange, destination: Destination) -> None:
    """Send the whole request, and wait until the service accepts it. Raises NoAnswer."""
    for chunk in session.opening():
        await exchange.drained()
        exchange.send(chunk)
    exchange.finish()
    response = await exchange.response()
    if not destination.is_conversation(response):
        body = (await exchange.receive())[:BODY_SHOWN_MAX]
        raise NoAnswer(destination.refusal(response, body, 0).message)


async def _first_answer(session: Session, exchange: Exchange) -> Answer:
    """The service's first answer. Raises NoAnswer."""
    is_empty, reason = True, "the service closed its stream without an answer"
    try:
        while data := await exchange.receive():
            is_empty = False
            for event in session.receive(data):
                if isinstance(event, AttemptFailed) and event.failure.error_code in _NOT_OF_AN_SDK:
                    raise NoAnswer(event.failure.message)
                if not isinstance(event, Awaiting):
                    return event
    except ExchangeBroken as error:
        reason = str(error)
    is_of_an_sdk = (await exchange.response()).header("x-restate-server") is not None
    raise _ClosedAtOnce(reason) if is_empty and is_of_an_sdk else NoAnswer(reason)


def _unanswered(detail: str) -> Misfit:
    return Misfit(MisfitCause.UNANSWERED, "the service gave no answer", detail=detail)
