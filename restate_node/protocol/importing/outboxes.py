"""Finds the messages that may be stuck in the outboxes of Restate's server, which no table shows.

A journal says what its invocation has sent, and the receiver's rows say whether that has arrived:

    the sender                        has arrived, if
    waits for a call or attachment    the other invocation is open. Otherwise an answer is due
    has sent a one-way call           the callee exists
    has sent a signal                 the receiver's journal has it, or the receiver has ended
    was killed during a call          the callee has ended
    waits for anything else           never, except for steps, sleeps and open promises

A callee may also have ended and expired. So a message that needs no answer counts as delivered if a
dry run has seen all leaders at work `DELIVERY_MS` after it was sent, and no call still arriving.

Driven by `tools.ctl.importing.plan`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_64_digest

from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.protocol.partition.commands.calls import resolve
from restate_node.protocol.partition.invocations.journal_prefix import completions_in, open_commands
from restate_node.protocol.partition.rows.journal_table import JournalRow
from restate_node.types.execution import journal_commands as does
from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocations import Failure, Outcome, RawInvocationId
from restate_node.types.execution.journal import Entry, MessageType, NotificationId, is_command

DELIVERY_MS: Final = 10_000
QUIET_MS: Final = 5_000
"""An outbox with a backlog delivers a message at least this often."""
_SIGNALS: Final = (MessageType.SEND_SIGNAL_COMMAND, MessageType.COMPLETE_AWAKEABLE_COMMAND)
_CALLS: Final = (MessageType.CALL_COMMAND, MessageType.ONE_WAY_CALL_COMMAND)
_PROMISES: Final = (
    MessageType.GET_PROMISE_COMMAND,
    MessageType.PEEK_PROMISE_COMMAND,
    MessageType.COMPLETE_PROMISE_COMMAND,
)


class Wait(NamedTuple):
    """An open command that waits for the end of another invocation."""

    callee: RawInvocationId
    completion: int
    is_call: bool


@dataclass(slots=True)
class Traffic:
    """What one journal has sent, has received and waits for. A signal is a hash of its content."""

    waits: list[Wait] = field(default_factory=list[Wait])
    sleeps: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])
    promises: list[tuple[int, str]] = field(default_factory=list[tuple[int, str]])
    unanswered: list[str] = field(default_factory=list[str])
    """The open commands that the old server answers at once."""
    callees: list[tuple[RawInvocationId, int]] = field(
        default_factory=list[tuple[RawInvocationId, int]]
    )
    """The calls without an answer, each with its time."""
    calls: list[tuple[RawInvocationId, int | None]] = field(
        default_factory=list[tuple[RawInvocationId, int | None]]
    )
    """All calls, each with its completion id. A one-way call has none."""
    signals_sent: list[tuple[RawInvocationId, bytes, int]] = field(
        default_factory=list[tuple[RawInvocationId, bytes, int]]
    )
    signals_received: list[bytes] = field(default_factory=list[bytes])
    rejections: dict[str, Failure] = field(default_factory=dict[str, Failure])
    """The rejected promises that it has written or read. No table has their metadata."""
    last_command_ms: int = 0


def delivered_until_ms(now_ms: int, last_arrival_ms: int | None) -> int | None:
    """Up to when a working server has delivered all messages. None if calls still arrive."""
    is_quiet = last_arrival_ms is None or last_arrival_ms + QUIET_MS <= now_ms
    return now_ms - DELIVERY_MS if is_quiet else None


def traffic_of(codec: JournalCodec, journal: list[JournalRow]) -> Traffic:
    """Read a journal. Raises MalformedMessage."""
    found = Traffic()
    answers, still_open = completions_in(codec, journal), open_commands(codec, journal)
    for row in journal[1:]:
        entry = row.entry
        if is_command(entry.kind):
            found.last_command_ms = row.at_ms
        if entry.kind in _CALLS and isinstance(call := codec.meaning(entry), does.Call):
            found.calls.append((callee := _callee(codec, call, answers), call.completion))
            if call.completion not in answers:
                found.callees.append((callee, row.at_ms))
        elif entry.kind in _SIGNALS and isinstance(sent := codec.meaning(entry), does.SendSignal):
            signal = _signal(sent.signal, sent.outcome)
            found.signals_sent.append((sent.invocation, signal, row.at_ms))
        elif entry.kind == MessageType.SIGNAL_NOTIFICATION:
            signal = _signal(codec.notification_id(entry), codec.outcome(entry))
            found.signals_received.append(signal)
        elif entry.kind in _PROMISES:
            _add_rejection(found, codec, entry, answers)
    for completion, entry in still_open.items():
        match codec.meaning(entry):
            case does.Call() as call:
                found.waits.append(Wait(_callee(codec, call, answers), completion, True))
            case does.Attach(other, _, True):
                found.waits.append(Wait(resolve(other), completion, False))
            case does.Sleep(wake_up_ms):
                found.sleeps.append((completion, min(wake_up_ms, (1 << 63) - 1)))
            case does.GetPromise(name):
                found.promises.append((completion, name))
            case does.NoOp():
                pass  # A step without a result runs in the next attempt, as at the old server.
            case _:
                found.unanswered.append(MessageType(entry.kind).name)
    return found


def _callee(codec: JournalCodec, call: does.Call, answers: dict[int, Entry]) -> RawInvocationId:
    answer = answers.get(call.id_completion)
    if (callee := answer and codec.invocation_id(answer)) is None:
        raise MalformedMessage(f"the id of its call of {call.service}/{call.handler} is missing")
    return RawInvocationId(callee)


def _add_rejection(
    found: Traffic, codec: JournalCodec, entry: Entry, answers: dict[int, Entry]
) -> None:
    meaning = codec.meaning(entry)
    assert isinstance(meaning, does.GetPromise | does.PeekPromise | does.CompletePromise), entry
    if (answer := answers.get(meaning.completion)) is None:
        return
    outcome = codec.outcome(answer)
    if isinstance(meaning, does.CompletePromise):
        outcome = None if isinstance(outcome, Failure) else meaning.outcome
    if isinstance(outcome, Failure):
        found.rejections[meaning.name] = outcome


def _signal(signal: NotificationId, outcome: Outcome | None) -> bytes:
    return xxh3_64_digest(msgspec.msgpack.encode((signal, outcome)))
