"""Handlers with steps, state and calls, which send the messages that an SDK sends.

An SDK takes more processor time than the server, and would hide it. So a handler is a generator
that yields the completion for which it waits, and the input of a call names its handler.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Generator
from dataclasses import dataclass
from random import randrange
from typing import Final, TypeAlias

from google.protobuf.message import Message

from benchmarks.calling.local_nodes import NAP
from benchmarks.calling.sleeping_service import VERSION
from restate_node.types.execution.journal import MessageType, is_command
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import FrameDecoder, encode_frame

STEPS: Final = 3
KEYS: Final = 1000
FANOUT: Final = 100
MESSAGE_BYTES_MAX: Final = 1024 * 1024
SERVICE: Final = "BenchmarkService"
OBJECT: Final = "BenchmarkCounter"
MANIFEST: Final = json.dumps(
    {
        "protocolMode": "BIDI_STREAM",
        "minProtocolVersion": VERSION,
        "maxProtocolVersion": VERSION,
        "services": [
            {"name": SERVICE, "ty": "SERVICE", "handlers": [{"name": "run"}]},
            {"name": OBJECT, "ty": "VIRTUAL_OBJECT", "handlers": [{"name": "run"}]},
        ],
    }
).encode()

Handling: TypeAlias = Generator[int, None, None]


@dataclass(frozen=True, slots=True)
class Workload:
    """What a caller posts. `{key}` in the path is a random key."""

    path: str
    body: bytes = b""

    def next_path(self) -> str:
        return self.path.format(key=randrange(KEYS))


WORKLOADS: Final = {
    "noop": Workload(NAP),
    "steps": Workload(f"/{SERVICE}/run", b'"steps"'),
    "object": Workload(f"/{OBJECT}/{{key}}/run", b'"add"'),
    "chain": Workload(f"/{SERVICE}/run", b'"chain"'),
    "fanout": Workload(f"/{SERVICE}/run", b'"fanout"'),
}


class Attempt:
    """One attempt of one invocation: bytes from the server in, bytes for the server out."""

    def __init__(self) -> None:
        self.has_ended = False
        self._decoder = FrameDecoder(MESSAGE_BYTES_MAX)
        self._start: pb.StartMessage | None = None
        self._handling: Handling | None = None
        self._entries = self._replayed = self._completions = self._awaited = 0
        self._completed = {0}
        self._out: list[bytes] = []

    def receive(self, data: bytes, is_last: bool) -> bytes:
        """Continue the handler as far as possible. After the last bytes, it suspends."""
        for frame in self._decoder.receive(data):
            if self._start is None:
                self._start = pb.StartMessage.FromString(frame.payload)
                continue
            self._entries += 1
            if frame.kind == MessageType.INPUT_COMMAND:
                name = pb.InputCommandMessage.FromString(frame.payload).value.content
                self._handling = self._to_its_end(HANDLERS[name](self))
            elif is_command(frame.kind):
                self._replayed += 1
            else:
                self._completed.add(pb.NotificationTemplate.FromString(frame.payload).completion_id)
        if self._start and self._handling and self._entries >= self._start.known_entries:
            while not self.has_ended and self._awaited in self._completed:
                self._awaited = next(self._handling, 0)
        if is_last and not self.has_ended:
            suspension = pb.SuspensionMessage(waiting_completions=[self._awaited])
            self._out.append(encode_frame(MessageType.SUSPENSION, suspension.SerializeToString()))
            self.has_ended = True
        out, self._out = self._out, []
        return b"".join(out)

    def step(self) -> int:
        """A step that returns at once. Returns its completion."""
        self._completions = number = self._completions + 1
        self._command(MessageType.RUN_COMMAND, pb.RunCommandMessage(result_completion_id=number))
        if number not in self._completed:
            result = pb.ProposeRunCompletionMessage(result_completion_id=number, value=b"1")
            kind = MessageType.PROPOSE_RUN_COMPLETION
            self._out.append(encode_frame(kind, result.SerializeToString()))
        return number

    def call(self, service: str, handler: bytes, key: str = "") -> int:
        """Returns the completion of the call's result."""
        self._completions = number = self._completions + 2
        call = pb.CallCommandMessage(
            service_name=service,
            handler_name="run",
            key=key,
            parameter=handler,
            invocation_id_notification_idx=number - 1,
            result_completion_id=number,
        )
        self._command(MessageType.CALL_COMMAND, call)
        return number

    def increment(self, name: bytes) -> None:
        """Read a number of the object's state, and write the next one."""
        assert self._start is not None, "handlers begin after the start message"
        before = next((entry.value for entry in self._start.state_map if entry.key == name), b"0")
        read = pb.GetEagerStateCommandMessage(key=name, value=pb.Value(content=before))
        self._command(MessageType.GET_EAGER_STATE_COMMAND, read)
        after = pb.Value(content=b"%d" % (int(before) + 1))
        self._command(
            MessageType.SET_STATE_COMMAND, pb.SetStateCommandMessage(key=name, value=after)
        )

    def _to_its_end(self, handling: Handling) -> Handling:
        yield from handling
        output = pb.OutputCommandMessage(value=pb.Value(content=b'"done"'))
        self._command(MessageType.OUTPUT_COMMAND, output)
        self._out.append(encode_frame(MessageType.END, b""))
        self.has_ended = True

    def _command(self, kind: MessageType, message: Message) -> None:
        if self._replayed:
            self._replayed -= 1
        else:
            self._out.append(encode_frame(kind, message.SerializeToString()))


def _noop(_: Attempt) -> Handling:
    yield from ()


def _steps(attempt: Attempt) -> Handling:
    for _ in range(STEPS):
        yield attempt.step()


def _add(attempt: Attempt) -> Handling:
    attempt.increment(b"count")
    yield from ()


def _chain(attempt: Attempt) -> Handling:
    yield attempt.call(SERVICE, b'"relay"')


def _relay(attempt: Attempt) -> Handling:
    yield attempt.call(OBJECT, b'"add"', str(randrange(KEYS)))


def _fanout(attempt: Attempt) -> Handling:
    yield from [attempt.call(SERVICE, b'"noop"') for _ in range(FANOUT)]


HANDLERS: Final[dict[bytes, Callable[[Attempt], Handling]]] = {
    b'"noop"': _noop,
    b'"steps"': _steps,
    b'"add"': _add,
    b'"chain"': _chain,
    b'"relay"': _relay,
    b'"fanout"': _fanout,
}
