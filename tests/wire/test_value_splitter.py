"""Large values leave the frames of an SDK, and return into them."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest
from google.protobuf.message import Message

from restate_node.types.execution.journal import MessageType as T
from restate_node.types.execution.large_values import (
    MARK,
    LargeValue,
    Piece,
    Reference,
    has_mark,
    new_reference,
    reference_in,
)
from restate_node.wire import value_splitter
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import REQUESTED_ACK, encode_frame
from restate_node.wire.value_splitter import ValueSplitter, frames_with_values

CONTENT = MARK + Random(1).randbytes(500)
END = encode_frame(T.END, b"")
MESSAGES: dict[T, Callable[[pb.Value], Message]] = {
    T.PROPOSE_RUN_COMPLETION: lambda v: pb.ProposeRunCompletionMessage(
        result_completion_id=3, value=v.content
    ),
    T.CALL_COMMAND: lambda v: pb.CallCommandMessage(service_name="S", parameter=v.content, key="k"),
    T.ONE_WAY_CALL_COMMAND: lambda v: pb.OneWayCallCommandMessage(parameter=v.content, key="k"),
    T.OUTPUT_COMMAND: lambda v: pb.OutputCommandMessage(value=v),
    T.SET_STATE_COMMAND: lambda v: pb.SetStateCommandMessage(key=b"k", value=v, name="n"),
    T.SEND_SIGNAL_COMMAND: lambda v: pb.SendSignalCommandMessage(idx=17, value=v),
    T.GET_EAGER_STATE_COMMAND: lambda v: pb.GetEagerStateCommandMessage(key=b"k", value=v),
    T.COMPLETE_PROMISE_COMMAND: lambda v: pb.CompletePromiseCommandMessage(completion_value=v),
    T.COMPLETE_AWAKEABLE_COMMAND: lambda v: pb.CompleteAwakeableCommandMessage(value=v),
}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(value_splitter, "INLINE_BYTES_MAX", 100)
    monkeypatch.setattr(value_splitter, "PIECE_BYTES", 64)
    monkeypatch.setattr(value_splitter, "SEARCHED_BYTES", 50)


class Cut:
    """The output of a cutter for a stream that arrives in steps."""

    def __init__(self, stream: bytes, step: int = 7, limit: int = 1000) -> None:
        rng = Random(1)
        cutter = ValueSplitter(limit, lambda: new_reference(rng, 0))
        self.frames = b""
        self.values: dict[Reference, list[bytes]] = {}
        for start in range(0, len(stream), step):
            data = stream[start : start + step]
            for part in [data] if cutter.skip(data) else cutter.receive(data):
                self._take(part)
        self.withheld = cutter.withheld

    def _take(self, part: bytes | Piece) -> None:
        if isinstance(part, bytes):
            self.frames += part
            return
        pieces = self.values.setdefault(part.reference, [])
        assert part.number == len(pieces) and len(part.content) <= 64
        assert part.reference not in self.frames, "pieces come before their frame"
        pieces.append(part.content)

    def _find(self, data: bytes) -> LargeValue | None:
        reference = reference_in(data)
        if reference is None or (pieces := self.values.get(reference)) is None:
            return None
        return LargeValue(reference, len(pieces), sum(map(len, pieces)))

    def restored(self, frames: bytes) -> bytes:
        return b"".join(
            part if isinstance(part, bytes) else b"".join(self.values[part.reference])
            for part in frames_with_values(frames, self._find)
        )


def frame(kind: T, content: bytes) -> bytes:
    payload = MESSAGES[kind](pb.Value(content=content)).SerializeToString()
    return encode_frame(kind, payload, REQUESTED_ACK)


@pytest.mark.parametrize("step", [1, 7, 10_000])
@pytest.mark.parametrize("kind", MESSAGES)
def test_references_take_the_place_of_large_values(kind: T, step: int) -> None:
    """Goal: both directions give what protobuf writes. How: two large values between others."""

    def stream(first: bytes, second: bytes) -> bytes:
        return frame(kind, CONTENT[:100]) + frame(kind, first) + frame(kind, second) + END

    cut = Cut(stream(CONTENT, CONTENT[:101]), step)
    assert cut.frames == stream(*cut.values)
    assert cut.restored(cut.frames) == stream(CONTENT, CONTENT[:101])


def test_skipping_keeps_track_of_frames() -> None:
    """Goal: a large value is found wherever reads end. How: every size of a read."""
    small = END + frame(T.OUTPUT_COMMAND, bytes(90)) + END
    stream = (small + frame(T.SET_STATE_COMMAND, CONTENT)) * 2 + small
    whole = Cut(stream, len(stream))
    for step in range(1, 70):
        cut = Cut(stream, step)
        assert (cut.frames, cut.values, cut.withheld) == (whole.frames, whole.values, b"")


def test_a_start_has_several_values() -> None:
    """Goal: all state is restored. How: the first value only looks like a reference."""

    def start(*values: bytes) -> bytes:
        state = [pb.StartMessage.StateEntry(key=b"k", value=value) for value in values]
        return encode_frame(T.START, pb.StartMessage(state_map=state, key="k").SerializeToString())

    cut = Cut(frame(T.OUTPUT_COMMAND, CONTENT) * 2)
    assert cut.restored(start(CONTENT[:24], *cut.values)) == start(CONTENT[:24], CONTENT, CONTENT)


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(frame(T.SET_STATE_COMMAND, bytes(1000))[8:], id="above the limit"),
        pytest.param(frame(T.SET_STATE_COMMAND, CONTENT)[8:300], id="longer than its frame"),
        pytest.param(b"\n\x0c" + MARK + frame(T.SET_STATE_COMMAND, CONTENT)[8:], id="mark before"),
        pytest.param(pb.SetStateCommandMessage(key=bytes(200)).SerializeToString(), id="no value"),
        pytest.param(b"\xff" * 200, id="no protobuf"),
    ],
)
def test_other_frames_pass_unchanged(payload: bytes) -> None:
    """Goal: the session judges them."""
    stream = encode_frame(T.SET_STATE_COMMAND, payload) + END
    assert Cut(stream).frames == stream


@pytest.mark.parametrize("length", [3, 20, 300])
def test_an_incomplete_frame_is_withheld(length: int) -> None:
    """Goal: no reference to a part of a value, and the session learns where the stream ended."""
    cut = Cut(END + frame(T.OUTPUT_COMMAND, CONTENT)[:length])
    assert cut.frames == END and cut.withheld


def test_only_few_bytes_between_frames_may_skip_the_cutter() -> None:
    """Goal: the cutter never loses its place. How: ask at each position of a stream."""
    small, large = frame(T.OUTPUT_COMMAND, b"ok"), frame(T.OUTPUT_COMMAND, CONTENT)
    stream = small + large
    for position in range(1, len(stream) + 1):
        cutter = ValueSplitter(1000, lambda: new_reference(Random(1), 0))
        assert cutter.is_needless_for(stream[:position]) == (position <= 100)
        list(cutter.receive(stream[:position]))
        assert cutter.is_needless_for(END) == (position in (len(small), len(stream)))


@pytest.mark.parametrize("before", [b"", b"text", MARK[:1], MARK[:-1]])
def test_only_the_whole_mark_counts(before: bytes) -> None:
    """Goal: the search for its first byte changes no answer. How: parts of a mark before one."""
    reference = new_reference(Random(1), 0)
    assert (has_mark(before), reference_in(before)) == (False, None)
    assert (has_mark(before + reference), reference_in(before + reference)) == (True, reference)
