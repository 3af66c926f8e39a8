"""One attempt: the frames it sends, the events for frames it receives, and protocol violations."""

from __future__ import annotations

from itertools import pairwise

import pytest
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from restate_node.protocol.invocation.session import (
    AttemptEnded,
    AttemptFailed,
    AttemptSuspended,
    AwaitHint,
    EntriesProposed,
    Session,
    SessionEvent,
    SessionOptions,
)
from restate_node.types.execution.attempts import (
    AttemptFailure,
    ErrorCode,
    FailureBehavior,
    ServiceFrame,
    SessionStart,
)
from restate_node.types.execution.invocations import Success, raw_id
from restate_node.types.execution.journal import AwaitPoint, Entry, MessageType, SignalIndex
from restate_node.wire import journal_codec, service_control
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import REQUESTED_ACK, FrameDecoder, encode_frame

T = MessageType
INPUT = journal_codec.input(b"x", ())
BEGIN = SessionStart(raw_id(1, 2), 7, [INPUT])
OPTIONS = SessionOptions(message_bytes_max=1000, chunk_bytes=100)

RUN = pb.RunCommandMessage(result_completion_id=1)
RESULT = pb.ProposeRunCompletionMessage(result_completion_id=1, value=b"r")
STORED_RESULT = journal_codec.completion(T.RUN_COMPLETION, 1, Success(b"r"))
SLEEP = pb.SleepCommandMessage(wake_up_time=9, result_completion_id=2)
SLEPT = journal_codec.completion(T.SLEEP_COMPLETION, 2, None)
OUTPUT = pb.OutputCommandMessage(value=pb.Value(content=b"o"))
SUSPENSION = pb.SuspensionMessage(awaiting_on=pb.Future(waiting_completions=[2]))
AWAITING = pb.AwaitingOnMessage(awaiting_on=pb.Future(waiting_completions=[2]))
ERROR = pb.ErrorMessage(code=500, message="m")


def session(version: int = 7, *, is_bidirectional: bool = True) -> Session:
    """A session that has sent its opening frames."""
    begin = replace(BEGIN, protocol_version=version, is_bidirectional=is_bidirectional)
    opened = Session(begin, service_control, OPTIONS)
    opened.opening()
    return opened


def frame(kind: MessageType, message: Message, *, ack: bool = False) -> bytes:
    """Encode the message as a frame from an SDK."""
    return encode_frame(kind, message.SerializeToString(), REQUESTED_ACK if ack else 0)


def entry(kind: MessageType, message: Message) -> Entry:
    """The journal entry for this message."""
    return Entry(kind, message.SerializeToString())


def frames(data: bytes) -> list[ServiceFrame]:
    """Decode the bytes into frames, as an SDK does."""
    return list(FrameDecoder(10**6).receive(data))


# ---------------------------------------------------------------- opening


def test_an_attempt_opens_with_start_and_journal() -> None:
    """Goal: the SDK receives the journal to replay. How: three entries, read back."""
    journal = [INPUT, entry(T.SLEEP_COMMAND, SLEEP), SLEPT]
    sent = frames(b"".join(Session(replace(BEGIN, journal=journal), service_control).opening()))
    assert sent[0].kind == T.START
    assert pb.StartMessage.FromString(sent[0].payload).known_entries == 3
    assert [Entry(one.kind, one.payload) for one in sent[1:]] == journal


def test_a_large_journal_is_sent_in_pieces() -> None:
    """Goal: neither one huge write nor one per entry. How: small entries, and one that is large."""
    large = Entry(T.RUN_COMPLETION, bytes(5000))
    journal = [INPUT, *[SLEPT] * 50, large, *[SLEPT] * 50]
    pieces = list(Session(replace(BEGIN, journal=journal), service_control, OPTIONS).opening())
    alone = service_control.entry_head(large) + large.payload
    assert alone in pieces
    assert max(len(piece) for piece in pieces if piece != alone) <= 100
    assert len(pieces) < 20
    assert len(frames(b"".join(pieces))) == 103


# ---------------------------------------------------------------- what an SDK sends


EVENTS: list[tuple[str, bytes, list[SessionEvent]]] = [
    ("nothing", b"", []),
    (
        "a run with its result",
        frame(T.RUN_COMMAND, RUN) + frame(T.PROPOSE_RUN_COMPLETION, RESULT),
        [EntriesProposed([entry(T.RUN_COMMAND, RUN), STORED_RESULT], [])],
    ),
    (
        "the end",
        frame(T.OUTPUT_COMMAND, OUTPUT) + frame(T.END, pb.EndMessage()),
        [EntriesProposed([entry(T.OUTPUT_COMMAND, OUTPUT)], []), AttemptEnded()],
    ),
    (
        "a suspension",
        frame(T.SLEEP_COMMAND, SLEEP) + frame(T.SUSPENSION, SUSPENSION),
        [EntriesProposed([entry(T.SLEEP_COMMAND, SLEEP)], []), AttemptSuspended(AwaitPoint((2,)))],
    ),
    ("an error", frame(T.ERROR, ERROR), [AttemptFailed(AttemptFailure(500, "m"))]),
    (
        "a hint",
        frame(T.SLEEP_COMMAND, SLEEP) + frame(T.AWAITING_ON, AWAITING),
        [EntriesProposed([entry(T.SLEEP_COMMAND, SLEEP)], []), AwaitHint(AwaitPoint((2,)))],
    ),
    (
        "a hint that is out of date",
        frame(T.AWAITING_ON, AWAITING) + frame(T.SLEEP_COMMAND, SLEEP),
        [EntriesProposed([entry(T.SLEEP_COMMAND, SLEEP)], [])],
    ),
    (
        "a command of its own",
        encode_frame(0xFC01, b"\xff"),
        [EntriesProposed([Entry(0xFC01, b"\xff")], [])],
    ),
    ("half a message", frame(T.OUTPUT_COMMAND, OUTPUT)[:-1], []),
    ("bytes after the end", frame(T.END, pb.EndMessage()) + b"\xff" * 20, [AttemptEnded()]),
]


@pytest.mark.parametrize(
    ("data", "events"), [row[1:] for row in EVENTS], ids=[row[0] for row in EVENTS]
)
def test_what_an_sdk_sends(data: bytes, events: list[SessionEvent]) -> None:
    """Goal: one Proposed for each piece, then how it ends. How: bytes and their events."""
    assert session().receive(data) == events


VIOLATIONS: list[tuple[bytes, str, ErrorCode]] = [
    (encode_frame(T.INPUT_COMMAND, INPUT.payload), "0x0400", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(T.SLEEP_COMPLETION, SLEPT.payload), "0x800c", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(T.START, b""), "0x0000", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(T.COMMAND_ACK, b""), "0x0004", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(0x0008, b""), "0x0008", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(0x040F, b""), "0x040f", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(T.RUN_COMMAND, bytes(1001)), "at most 1000", ErrorCode.MESSAGE_TOO_LARGE),
    (encode_frame(T.ERROR, b"\xff"), "no ErrorMessage", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(T.SLEEP_COMMAND, b"\xff"), "no SleepCommand", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(T.OUTPUT_COMMAND, b""), "without a result", ErrorCode.PROTOCOL_VIOLATION),
    (encode_frame(T.SUSPENSION, b""), "without awaited entries", ErrorCode.PROTOCOL_VIOLATION),
]


@pytest.mark.parametrize(("data", "reason", "error_code"), VIOLATIONS)
def test_violations_end_the_attempt(data: bytes, reason: str, error_code: ErrorCode) -> None:
    """Goal: an invalid message never reaches the log. How: send each after a valid command, which
    counts, and before an End, which does not.
    """
    broken = session()
    good = frame(T.RUN_COMMAND, RUN)
    proposed, failed = broken.receive(good + data + frame(T.END, pb.EndMessage()))
    assert proposed == EntriesProposed([entry(T.RUN_COMMAND, RUN)], [])
    assert isinstance(failed, AttemptFailed)
    assert (failed.failure.code, failed.failure.error_code) == (571, error_code)
    is_final = error_code is ErrorCode.MESSAGE_TOO_LARGE
    assert failed.failure.behavior is (FailureBehavior.FAIL if is_final else FailureBehavior.RETRY)
    assert reason in failed.failure.message
    assert "\n" not in failed.failure.message
    assert broken.is_over
    assert broken.receive(good) == broken.stream_ended() == []


@pytest.mark.parametrize("version", [5, 6])
def test_hints_are_of_version_7(version: int) -> None:
    """Goal: a version is kept to. How: a hint in older ones."""
    (failed,) = session(version).receive(frame(T.AWAITING_ON, AWAITING))
    assert isinstance(failed, AttemptFailed)


@pytest.mark.parametrize(("data", "ending"), [(b"", "suspended or failed"), (b"\0", "a message")])
def test_a_stream_that_only_stops_is_a_failure(data: bytes, ending: str) -> None:
    """Goal: a crash of a service is noticed. How: the end of a stream, also within a message."""
    stopped = session()
    stopped.receive(data)
    (failed,) = stopped.stream_ended()
    assert isinstance(failed, AttemptFailed)
    assert failed.failure.message.endswith(ending)
    assert failed.failure.error_code is ErrorCode.UNREACHABLE
    assert stopped.stream_ended() == []


STREAM = b"".join(
    [
        frame(T.RUN_COMMAND, RUN),
        frame(T.PROPOSE_RUN_COMPLETION, RESULT),
        frame(T.AWAITING_ON, AWAITING),
        frame(T.SLEEP_COMMAND, SLEEP),
        frame(T.AWAITING_ON, AWAITING),
        frame(T.OUTPUT_COMMAND, OUTPUT),
    ]
)
ENDINGS = [
    frame(T.END, pb.EndMessage()),
    frame(T.SUSPENSION, SUSPENSION),
    frame(T.ERROR, ERROR),
    encode_frame(T.START, b""),
    encode_frame(T.RUN_COMMAND, bytes(1001)),
]


def story(events: list[SessionEvent]) -> tuple[list[Entry], list[SessionEvent]]:
    """Split the events into the proposed entries and the remaining events."""
    entries = [
        entry for event in events if isinstance(event, EntriesProposed) for entry in event.entries
    ]
    return entries, [
        event for event in events if not isinstance(event, EntriesProposed | AwaitHint)
    ]


@given(st.sampled_from(ENDINGS), st.lists(st.integers(1, 200)))
def test_a_stream_may_be_cut_anywhere(ending: bytes, cuts: list[int]) -> None:
    """Goal: the network does not matter. How: the same bytes whole, and in drawn pieces."""
    stream = STREAM + ending + frame(T.RUN_COMMAND, RUN)
    whole = story(session().receive(stream))
    assert len(whole[0]) == 4
    assert len(whole[1]) == 1
    cut, events = session(), list[SessionEvent]()
    positions = sorted({0, len(stream), *(position for position in cuts if position < len(stream))})
    for start, end in pairwise(positions):
        events += cut.receive(stream[start:end])
    assert story(events) == whole


@given(st.sampled_from([5, 6, 7]), st.binary(max_size=60))
def test_garbage_only_fails(version: int, data: bytes) -> None:
    """Goal: an attempt survives any service. How: any bytes, then the end of the stream."""
    attacked = session(version)
    events = attacked.receive(data) + attacked.stream_ended()
    assert attacked.is_over
    assert len(story(events)[1]) == 1


# ---------------------------------------------------------------- messages to an SDK


def test_notifications_are_sent_as_they_are_stored() -> None:
    """Goal: the SDK receives notifications, so it can continue. How: a completion and a signal."""
    notified = session()
    cancel = journal_codec.signal(SignalIndex(1), None)
    assert frames(notified.notify(SLEPT) + notified.notify(cancel)) == [
        ServiceFrame(T.SLEEP_COMPLETION, 0, SLEPT.payload),
        ServiceFrame(T.SIGNAL_NOTIFICATION, 0, cancel.payload),
    ]


@pytest.mark.parametrize(
    ("version", "ack", "kind"),
    [
        (7, True, T.PROPOSE_RUN_COMPLETION_ACK),
        (7, False, T.RUN_COMPLETION),
        (6, True, T.RUN_COMPLETION),
        (5, False, T.RUN_COMPLETION),
    ],
)
def test_results_of_runs_come_back(version: int, ack: bool, kind: MessageType) -> None:
    """Goal: a result is not sent twice over the network when an SDK keeps it. How: propose, store;
    then the result of a run that another attempt made.
    """
    running = session(version)
    running.receive(frame(T.PROPOSE_RUN_COMPLETION, RESULT, ack=ack))
    other = journal_codec.completion(T.RUN_COMPLETION, 9, Success(b"r"))
    sent = frames(running.notify(STORED_RESULT) + running.notify(other))
    assert [frame.kind for frame in sent] == [kind, T.RUN_COMPLETION]
    assert frames(running.notify(STORED_RESULT))[0].kind == T.RUN_COMPLETION


@pytest.mark.parametrize("version", [5, 6, 7])
def test_commands_are_acknowledged_by_their_index(version: int) -> None:
    """Goal: an SDK knows which command is meant. How: the journal has a command and a notification,
    so the second command sent is number 2.
    """
    journal = [INPUT, journal_codec.signal(SignalIndex(1), None)]
    begun = Session(
        replace(BEGIN, protocol_version=version, journal=journal), service_control, OPTIONS
    )
    begun.opening()
    data = frame(T.SLEEP_COMMAND, SLEEP) + frame(T.RUN_COMMAND, RUN, ack=True)
    (proposed,) = begun.receive(data)
    assert isinstance(proposed, EntriesProposed)
    assert proposed.acknowledge == [2]
    assert begun.acknowledge(2) == bytes.fromhex("0004 0000 00000002 0802")


def test_nothing_is_sent_after_the_request_has_ended() -> None:
    """Goal: a session does not write to a closed request. How: one session is not bidirectional,
    one is finished, one has received End. The first two still receive frames.
    """
    finished, over = session(), session()
    finished.finish()
    over.receive(frame(T.END, pb.EndMessage()))
    for closed in (session(is_bidirectional=False), finished, over):
        assert not closed.may_send
        assert closed.notify(SLEPT) == closed.acknowledge(1) == b""
        closed.finish()
    assert finished.receive(frame(T.SUSPENSION, SUSPENSION)) == [AttemptSuspended(AwaitPoint((2,)))]


# ---------------------------------------------------------------- suspended too soon


def tree(completions: list[int], *nested: pb.Future, all_of: bool = False) -> pb.Future:
    kind = pb.CombinatorType.ALL_COMPLETED if all_of else pb.CombinatorType.FIRST_COMPLETED
    return pb.Future(waiting_completions=completions, nested_futures=nested, combinator_type=kind)


STEPS = [entry(T.RUN_COMMAND, RUN), entry(T.SLEEP_COMMAND, SLEEP)]


@pytest.mark.parametrize("version", [5, 6, 7])
@pytest.mark.parametrize("is_replayed", [True, False])
@pytest.mark.parametrize(
    ("awaited", "is_too_soon"),
    [
        ([1], True),
        ([1, 2], True),
        ([2], False),
    ],
)
def test_who_waits_for_an_own_step_is_tried_again(
    version: int, is_replayed: bool, awaited: list[int], is_too_soon: bool
) -> None:
    """Goal: no invocation waits for what only its next attempt can bring, be the step from before
    or new, alone or beside a sleep. How: flat lists, in all versions, without and with the result.
    """
    suspension = pb.SuspensionMessage(waiting_completions=awaited)
    new = frame(T.RUN_COMMAND, RUN) + frame(T.SLEEP_COMMAND, SLEEP)
    sent = (b"" if is_replayed else new) + frame(T.SUSPENSION, suspension)
    begin = replace(BEGIN, protocol_version=version, journal=[INPUT, *STEPS * is_replayed])

    def last(data: bytes, begin: SessionStart) -> SessionEvent:
        opened = Session(begin, service_control, OPTIONS)
        opened.opening()
        return opened.receive(data)[-1]

    early = last(sent, begin)
    assert isinstance(early, AttemptFailed) is is_too_soon
    if isinstance(early, AttemptFailed):
        assert early.failure.behavior is FailureBehavior.RETRY
        assert "inactivity timeout" in early.failure.message
    result = frame(T.PROPOSE_RUN_COMPLETION, RESULT)
    before, after = sent[: -len(frame(T.SUSPENSION, suspension))], frame(T.SUSPENSION, suspension)
    assert isinstance(last(before + result + after, begin), AttemptSuspended)
    if is_replayed:
        stored = replace(begin, journal=[*begin.journal, STORED_RESULT])
        assert isinstance(last(sent, stored), AttemptSuspended)


@pytest.mark.parametrize(
    ("awaited", "is_too_soon"),
    [
        (tree([1, 2], all_of=True), True),
        (tree([], tree([1]), tree([2])), True),
        (tree([2], tree([2], tree([1], all_of=True))), True),
        (tree([2], tree([2], all_of=True)), False),
    ],
)
def test_own_steps_are_found_in_trees(awaited: pb.Future, is_too_soon: bool) -> None:
    """Goal: version 7 says what is awaited as a tree, and the step may be anywhere in it. How: a
    table of trees over one step and one sleep.
    """
    opened = Session(replace(BEGIN, journal=[INPUT, *STEPS]), service_control, OPTIONS)
    opened.opening()
    [event] = opened.receive(frame(T.SUSPENSION, pb.SuspensionMessage(awaiting_on=awaited)))
    assert isinstance(event, AttemptFailed) is is_too_soon


def test_a_violation_after_the_end_changes_nothing() -> None:
    """Goal: the first end counts. How: a message above the limit follows in the same bytes."""
    data = encode_frame(T.END, b"") + encode_frame(T.OUTPUT_COMMAND, bytes(2000))
    assert session().receive(data) == [AttemptEnded()]
