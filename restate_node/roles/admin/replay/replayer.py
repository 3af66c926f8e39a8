"""Replays journals against a service's code, to learn whether the code fits them.

It stores none of the service's answers.

The exchanges use connections of their own, so a service that hangs delays no call. Each carries
`CHECK_HEADER`.

A handler with explicit recovery ignores the journal and its fence, and manifests do not show that.
So the first journal of each handler goes alone, and a new command ends the exchange and the check
of that handler. The Python SDK reveals it without running the handler: with explicit recovery it
reads all steps first, and closes the stream at an unreadable one. Otherwise it never reads that
step, which follows the fence.

Drives `replay`, `replay_continuation` and `input_compatibility` of `protocol.invocation`.
"""

from __future__ import annotations

import asyncio
import warnings
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from restate_node.cluster.destination import BODY_SHOWN_MAX, Destination
from restate_node.protocol.invocation.check_scope import obstacle_to_replay, version_of
from restate_node.protocol.invocation.input_compatibility import input_mismatch
from restate_node.protocol.invocation.replay import Answer, Replay, has_progress
from restate_node.protocol.invocation.replay_continuation import (
    Continuation,
    Ending,
    RetryableFailure,
    at_last_wait,
    by_record,
    compared,
)
from restate_node.protocol.invocation.session import (
    AttemptFailed,
    AwaitHint,
    EntriesProposed,
    Session,
)
from restate_node.protocol.schema_registration import route_of
from restate_node.runtime.services import Exchange, ExchangeBroken, ServiceError, ServiceTransport
from restate_node.types.execution.attempts import (
    PYTHON_SDK,
    AttemptFailure,
    ErrorCode,
    MalformedMessage,
    SessionStart,
)
from restate_node.types.execution.invocations import UNKNOWN_SEED
from restate_node.types.execution.journal import Entry
from restate_node.types.execution.replays import (
    CHECK_HEADER,
    EXPLICIT_RECOVERY,
    Journal,
    Mismatch,
    MismatchCause,
    ReplaySkipped,
    Verdict,
)
from restate_node.types.execution.schema import Deployment, InputRules, Schema
from restate_node.types.ids import Version
from restate_node.types.workers.link import HOOK_HEADER
from restate_node.wire import replay_entries, service_commands, service_control
from restate_node.wire.journal_files import has_hidden_header

TIMEOUT_S: Final = 10.0
ENTRIES_PER_S_MIN: Final = 500
"""A long journal gets further time at this rate. SDKs replay a large fan-out slowly."""
SILENCES_MAX: Final = 2
"""After this many replays in a row without an answer, a handler gets no more."""
_ON_SHARED_CORE: Final = (PYTHON_SDK, "restate-sdk-typescript")
"""The SDKs that execute no step while a command is left to replay."""
_WITHOUT_SEED: Final = ReplaySkipped("it was imported without its random seed")

_Result = TypeVar("_Result")


class InThread(Protocol):
    """Runs work that would block the event loop."""

    def __call__(self, work: Callable[[], _Result], /) -> Awaitable[_Result]: ...


class InvalidSdkResponse(Exception):
    """The service has not answered as an SDK does."""


class _EmptyResponse(InvalidSdkResponse):
    """An SDK has accepted the request, and closed its stream without a message."""


class HandlerInfoCache(msgspec.Struct):
    """Facts that a check has learned about handlers, keyed by `Service/handler` and deployment."""

    replays: dict[str, bool] = {}
    """Whether each handler replays its journal. False for explicit recovery."""
    silences: dict[str, int] = {}


class Replayer:
    """Replays journals against code, any number at once, for one page of a check."""

    def __init__(
        self,
        transport: ServiceTransport,
        in_thread: InThread,
        notes: HandlerInfoCache | None = None,
        timeout_s: float | None = TIMEOUT_S,
        routing_headers: Sequence[str] = (),
    ) -> None:
        self._transport = transport
        self._in_thread = in_thread
        self._notes = notes or HandlerInfoCache()
        self._timeout_s = timeout_s
        self._routing_headers = routing_headers
        self._first = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._destinations: dict[tuple[str, int], Destination] = {}

    def replaces(self, code: Deployment, own: Deployment) -> bool:
        """Whether `code` has the same address and routing headers as `own`, and so replaces it."""
        first, second = (route_of(d.additional_headers, self._routing_headers) for d in (code, own))
        return own.uri == code.uri and first == second

    async def proof(
        self,
        journal: Journal,
        code: Deployment,
        own: Deployment | None,
        *,
        accepts_doubt: bool = False,
    ) -> Verdict:
        """Replay the journal against the code, and return the mismatch, or None if it fits.

        The code must have the handler. `own` is the deployment on which the invocation runs now. If
        the stored journal is not enough for a verdict, it is also replayed on `own`, and the two
        replays are compared. With `accepts_doubt`, no replay is spent on settling a doubt.
        """
        is_replaced = own is not None and self.replaces(code, own)
        if not has_progress(journal):
            return await self._in_thread(partial(_input_mismatch, journal, code, own, is_replaced))
        if journal.random_seed == UNKNOWN_SEED:
            return _WITHOUT_SEED
        if own is not None and (is_replaced or _input_of(journal, own) is None):
            own = None
        new = await self.ending(journal, code)
        if not isinstance(new, Ending):
            return new
        verdict = by_record(journal, new)
        if verdict is None or own is None or (new is Continuation.OUT and verdict.cause.is_certain):
            return verdict
        if accepts_doubt and verdict.doubt:
            return verdict
        old = await self.ending(journal, own, f" on {own.id}")
        if isinstance(old, Ending):
            return compared(old, new)
        earlier = at_last_wait(journal)
        if earlier is None or journal.awaiting is not None or isinstance(new, RetryableFailure):
            return verdict
        then = await self.proof(earlier, code, None)
        return then if then is None or (isinstance(then, Mismatch) and then.may_pass) else verdict

    async def verdict(self, journal: Journal, code: Deployment) -> Verdict:
        """Check an exported journal in a test. Returns None unless it is known not to fit.

        Warns if the replay stops because the export has hidden a header.
        """
        found = await self.proof(journal, code, None)
        if not isinstance(found, Mismatch):
            return found
        if found.cause.is_certain and await self._meets_hidden_header(journal, code, found):
            text = f"{journal.target} is not proven to fit, because the export hides a header"
            warnings.warn(f"{text}: {found} ({found.detail})", stacklevel=1)
            return None
        return None if found.doubt else found

    async def _meets_hidden_header(
        self, journal: Journal, code: Deployment, found: Mismatch
    ) -> bool:
        """Whether a mismatch may be caused by a header that the journal's export has hidden.

        There are two cases: the mismatch is at a call with a hidden header, or the code stops right
        after an input with a hidden header.
        """
        given = journal.entries[0]
        if found.entry is not None and has_hidden_header(call := journal.entries[found.entry]):
            kind = replay_entries.label(call.kind, None)
            if found.now.startswith(f"the code issues another {kind}"):
                return True
        if not has_progress(journal) or not has_hidden_header(given):
            return False
        first = await self.ending(replace(journal, entries=(given,), awaiting=None), code)
        return first is Continuation.OUT or (
            isinstance(first, Mismatch) and first.cause is MismatchCause.RAISES
        )

    async def ending(
        self, journal: Journal, code: Deployment, suffix: str = ""
    ) -> Ending | Verdict:
        """What the code does after a journal that has progress, or why it does not get there."""
        if (obstacle := obstacle_to_replay(journal, code)) is not None:
            return obstacle
        name = f"{journal.target.service}/{journal.target.handler}{suffix}"
        if name not in self._notes.replays:
            async with self._first[name]:
                if name not in self._notes.replays:
                    return await self._noted(name, journal, code)
        return await self._noted(name, journal, code)

    async def _noted(self, name: str, journal: Journal, code: Deployment) -> Ending | Verdict:
        notes, replays = self._notes, self._notes.replays.get(name)
        if replays is False:
            return EXPLICIT_RECOVERY
        if notes.silences.get(name, 0) >= SILENCES_MAX:
            return _unanswered("not sent, because earlier replays of this handler got no answer")
        destination = self._destination(name, journal, code)
        try:
            ending = await self._replay(journal, destination, is_first=replays is None)
        except InvalidSdkResponse as error:
            notes.silences[name] = notes.silences.get(name, 0) + 1
            return _unanswered(str(error))
        except MalformedMessage as error:  # Data up to format 9 has unchecked steps.
            return _unanswered(f"not sent, because the journal is malformed: {error}")
        notes.silences.pop(name, None)
        notes.replays[name] = notes.replays.get(name, True) and ending != EXPLICIT_RECOVERY
        return ending

    async def _replay(
        self, journal: Journal, to: Destination, *, is_first: bool
    ) -> Ending | Verdict:
        sdk = to.deployment.sdk_version or ""
        replay = Replay(journal, replay_entries, sends_open_steps=sdk.startswith(_ON_SHARED_CORE))
        replays = replay.ending()
        ask = self._probe if is_first and sdk.startswith(PYTHON_SDK) else self._ask
        answer = await ask(journal, next(replays), to)
        if answer is None:
            return EXPLICIT_RECOVERY
        try:
            while True:
                answer = await self._ask(journal, replays.send(answer), to)
        except StopIteration as end:
            return end.value

    async def _probe(
        self, journal: Journal, entries: Sequence[Entry], to: Destination
    ) -> Answer | None:
        """Replay like `_ask`, but return None if the handler uses explicit recovery."""
        fence = replay_entries.fence()
        is_fenced = entries[-1] == fence
        fenced = entries if is_fenced else (entries[0], fence)
        try:
            answer = await self._ask(journal, (*fenced, replay_entries.unreadable_step()), to)
        except _EmptyResponse:
            return None
        if isinstance(answer, EntriesProposed):
            return None
        return answer if is_fenced else await self._ask(journal, entries, to)

    async def _ask(self, journal: Journal, entries: Sequence[Entry], to: Destination) -> Answer:
        """Send the entries to the code, and return its first answer. Raises InvalidSdkResponse."""
        marks = ((HOOK_HEADER, "1"),) if journal.is_event else ()
        head = to.head(journal.invocation, journal.target.key, ((CHECK_HEADER, "true"), *marks))
        session = Session(_beginning(journal, entries, to.protocol_version), service_control)
        timeout_s = self._timeout_s and self._timeout_s + len(entries) // ENTRIES_PER_S_MIN
        try:
            async with asyncio.timeout(timeout_s):
                exchange = await self._transport.open(replace(to.address, is_for_checks=True), head)
                try:
                    await _send(session, exchange, to)
                    answer = await _first_answer(session, exchange)
                except BaseException:
                    exchange.abort()
                    raise
        except ServiceError as error:
            raise InvalidSdkResponse(str(error)) from None
        except TimeoutError:
            raise InvalidSdkResponse(
                f"{to.shown_uri} was silent for {timeout_s or 0:.0f} s"
            ) from None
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


def _input_mismatch(
    journal: Journal, code: Deployment, own: Deployment | None, is_replaced: bool
) -> Mismatch | None:
    rules = _input_of(journal, code)
    assert rules is not None, "the code has the handler"
    value, _ = service_commands.argument(journal.entries[0])
    if own is None:
        return input_mismatch(value, rules, None)
    return input_mismatch(value, rules, _input_of(journal, own), is_replaced=is_replaced)


def _input_of(journal: Journal, code: Deployment) -> InputRules | None:
    """The rules for the input of the journal's handler. None if the code lacks that handler."""
    service = code.services.get(journal.target.service)
    handler = service and service.handlers.get(journal.target.handler)
    return handler.input if handler else None


def _beginning(journal: Journal, entries: Sequence[Entry], version: int) -> SessionStart:
    """The `SessionStart` for a replay.

    It has no state, because the journal contains everything that the handler has read.
    """
    return SessionStart(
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
    """Send the whole request, and wait until the service accepts it. Raises InvalidSdkResponse."""
    for chunk in session.opening():
        await exchange.drained()
        exchange.send(chunk)
    exchange.finish()
    response = await exchange.response()
    if not destination.is_conversation(response):
        body = (await exchange.receive())[:BODY_SHOWN_MAX]
        raise InvalidSdkResponse(destination.refusal(response, body, 0).message)


async def _first_answer(session: Session, exchange: Exchange) -> Answer:
    """The service's first answer. Raises InvalidSdkResponse."""
    is_empty, reason = True, "the service closed its stream without an answer"
    is_of_an_sdk = (await exchange.response()).header("x-restate-server") is not None
    try:
        while data := await exchange.receive():
            is_empty = False
            for event in session.receive(data):
                if isinstance(event, AttemptFailed) and _is_nonsense(event.failure, is_of_an_sdk):
                    raise InvalidSdkResponse(event.failure.message)
                if not isinstance(event, AwaitHint):
                    return event
    except ExchangeBroken as error:
        reason = str(error)
    raise _EmptyResponse(reason) if is_empty and is_of_an_sdk else InvalidSdkResponse(reason)


def _is_nonsense(failure: AttemptFailure, is_of_an_sdk: bool) -> bool:
    """Whether the failure shows that the service does not answer as an SDK does.

    A protocol violation that an SDK itself reports does not count. That is how an SDK reacts to the
    fence, the extra command that stops the replay.
    """
    if failure.error_code is ErrorCode.PROTOCOL_VIOLATION:
        return not is_of_an_sdk
    return failure.error_code is ErrorCode.MESSAGE_TOO_LARGE


def _unanswered(detail: str) -> Mismatch:
    return Mismatch(MismatchCause.UNANSWERED, "the service gave no answer", detail=detail)
