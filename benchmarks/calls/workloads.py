"""Handlers with steps, state and calls, which send the messages that an SDK sends.

An SDK takes more CPU time than the server, and would hide it. So a handler is a generator
that yields the completion for which it waits, and the input of a call names its handler. A
payload may follow the name, after a space.

A new payload is one random text with a newly shuffled alphabet. So calls share no strings, and a
payload costs the caller only about 0.1 ms.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from random import getrandbits, randbytes, randrange, sample
from string import ascii_letters, digits
from typing import Final, TypeAlias

from google.protobuf.message import Message

from benchmarks.calls.local_nodes import NAP
from benchmarks.calls.sleeping_service import VERSION
from restate_node.types.execution.journal import MessageType, is_command
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import FrameDecoder, encode_frame

STEPS: Final = 3
KEYS: Final = 1000
FANOUT: Final = 100
LARGE_BYTES: Final = 100_000
MESSAGE_BYTES_MAX: Final = 1024 * 1024
SERVICE: Final = "BenchmarkService"
OBJECT: Final = "BenchmarkCounter"
WORKFLOW: Final = "BenchmarkWorkflow"
MANIFEST: Final = json.dumps(
    {
        "protocolMode": "BIDI_STREAM",
        "minProtocolVersion": VERSION,
        "maxProtocolVersion": VERSION,
        "services": [
            {"name": SERVICE, "ty": "SERVICE", "handlers": [{"name": "run"}]},
            {"name": OBJECT, "ty": "VIRTUAL_OBJECT", "handlers": [{"name": "run"}]},
            {"name": WORKFLOW, "ty": "WORKFLOW", "handlers": [{"name": "run", "ty": "WORKFLOW"}]},
        ],
    }
).encode()

Handling: TypeAlias = Generator[int, None, None]


@dataclass(frozen=True, slots=True)
class Workload:
    """What a caller posts. In the path, `{key}` is one of `keys` keys, and `{new}` a new one."""

    title: str
    path: str
    body: bytes = b""
    keys: int = KEYS
    new_payload: Callable[[], bytes] | None = None
    """Makes a payload for each call, which follows the handler's name in `body`."""

    def next_path(self) -> str:
        return self.path.format(key=randrange(self.keys), new=getrandbits(64))

    def next_body(self) -> bytes:
        if self.new_payload is None:
            return self.body
        return b'%s %s"' % (self.body.removesuffix(b'"'), self.new_payload())


_BASE64: Final = f"{ascii_letters}{digits}+/".encode()
_LARGE: Final = b64encode(randbytes(LARGE_BYTES * 3 // 4))


def _new_large_payload() -> bytes:
    """Random base64 with a newly shuffled alphabet. To a compressor or a cache that is new random
    text, and it takes a fifth of the time to make.
    """
    return _LARGE.translate(bytes.maketrans(_BASE64, bytes(sample(_BASE64, len(_BASE64)))))


_RUN: Final = f"/{SERVICE}/run"
WORKLOADS: Final = {
    "noop": Workload("a handler that returns at once", NAP),
    "steps": Workload("3 steps", _RUN, b'"steps"'),
    "nine": Workload("9 steps", _RUN, b'"nine"'),
    "long": Workload("1,000 steps", _RUN, b'"long"'),
    "workflow": Workload("workflow of 3 steps", f"/{WORKFLOW}/{{new}}/run", b'"steps"'),
    "object": Workload("one of 1,000 objects", f"/{OBJECT}/{{key}}/run", b'"add"'),
    "hot": Workload("one hot object", f"/{OBJECT}/hot/run", b'"add"'),
    "chain": Workload("service → service → object", _RUN, b'"chain"'),
    "fanout": Workload("fan-out of 100", _RUN, b'"fanout"'),
    "delayed": Workload("delayed send", f"{_RUN}/send?delay=100h", b'"noop"'),
    "large": Workload(
        "input, step and output of 100 kB", _RUN, b'"large"', new_payload=_new_large_payload
    ),
    "repeated": Workload("100 kB, always the same payload", _RUN, b'"large %s"' % _LARGE),
}


class Attempt:
    """One attempt of one invocation: bytes from the server in, bytes for the server out."""

    def __init__(self) -> None:
        self.has_ended = False
        self.payload = b""
        self.output = b'"done"'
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
                content = pb.InputCommandMessage.FromString(frame.payload).value.content
                name, _, self.payload = content.strip(b'"').partition(b" ")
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

    def step(self, value: bytes = b"1") -> int:
        """A step that returns at once. Returns its completion."""
        self._completions = number = self._completions + 1
        self._command(MessageType.RUN_COMMAND, pb.RunCommandMessage(result_completion_id=number))
        if number not in self._completed:
            result = pb.ProposeRunCompletionMessage(result_completion_id=number, value=value)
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
        self.set_state(name, b"%d" % (int(before) + 1))

    def set_state(self, name: bytes, value: bytes) -> None:
        command = pb.SetStateCommandMessage(key=name, value=pb.Value(content=value))
        self._command(MessageType.SET_STATE_COMMAND, command)

    def _to_its_end(self, handling: Handling) -> Handling:
        yield from handling
        output = pb.OutputCommandMessage(value=pb.Value(content=self.output))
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


def _steps(count: int, attempt: Attempt) -> Handling:
    for _ in range(count):
        yield attempt.step()


def _large(attempt: Attempt) -> Handling:
    yield attempt.step(attempt.payload)
    attempt.output = b'"%s"' % attempt.payload


def _add(attempt: Attempt) -> Handling:
    attempt.increment(b"count")
    yield from ()


def _fill(attempt: Attempt) -> Handling:
    """Write as many values as the payload says."""
    for number in range(int(attempt.payload)):
        attempt.set_state(b"k%d" % number, b'"%020d"' % number)
    yield from ()


def _chain(attempt: Attempt) -> Handling:
    yield attempt.call(SERVICE, b'"relay"')


def _relay(attempt: Attempt) -> Handling:
    yield attempt.call(OBJECT, b'"add"', str(randrange(KEYS)))


def _fanout(attempt: Attempt) -> Handling:
    yield from [attempt.call(SERVICE, b'"noop"') for _ in range(FANOUT)]


HANDLERS: Final[dict[bytes, Callable[[Attempt], Handling]]] = {
    b"noop": _noop,
    b"steps": partial(_steps, STEPS),
    b"nine": partial(_steps, 9),
    b"long": partial(_steps, 1000),
    b"large": _large,
    b"add": _add,
    b"fill": _fill,
    b"chain": _chain,
    b"relay": _relay,
    b"fanout": _fanout,
}
