"""Gives an SDK virtual time, although it reads the machine's clock.

An SDK converts "in thirty days" to a time by its own clock, and sends that time. It is wrong if the
cluster has a virtual clock. So the times are corrected on the way to the node:

    sleep(30 days) ─▶ recorded: No. 3 ─▶ SDK: now + 3 steps ─▶ frame ─▶ virtual now + 30 days

The SDK gets only the number of the duration, in steps that are much longer than any delay. So two
runs with the same seed have the same times to the millisecond. Durations that were not recorded
(from an SDK in another language, or a newer one) are corrected by the difference of the clocks,
which is accurate to some milliseconds.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final

from restate_node.client.sdk import python_sdk
from restate_node.runtime.simulated.patching import Patch
from restate_node.types.execution.attempts import ServiceFrame
from restate_node.types.execution.journal import MessageType
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import FrameDecoder, encode_frame
from restate_node.wire.service_values import parse

STEP_MS: Final = 10_000_000
"""The step in which the number of a duration is encoded: nearly three hours. A frame always arrives
within half of this."""
MESSAGE_BYTES_MAX: Final = 64 * 1024 * 1024

_noted: ContextVar[list[int] | None] = ContextVar("durations of an attempt", default=None)
"""The durations of the current attempt. None outside of virtual time."""


def begin_attempt() -> list[int]:
    """Start to record the durations of an attempt, for its `TimestampRewriter`."""
    durations: list[int] = []
    _noted.set(durations)
    return durations


class TimestampRewriter:
    """Corrects the times in the messages of one attempt."""

    def __init__(self, durations: list[int], virtual_ms: Callable[[], int]) -> None:
        self._durations = durations
        self._virtual_ms = virtual_ms
        self._decoder = FrameDecoder(MESSAGE_BYTES_MAX)

    def shift(self, data: bytes) -> bytes:
        """Process data from the SDK. Returns the frames that are complete."""
        return b"".join(self._frames(data))

    def _frames(self, data: bytes) -> Iterator[bytes]:
        for frame in self._decoder.receive(data):
            yield encode_frame(frame.kind, self._payload(frame), frame.flags)

    def _payload(self, frame: ServiceFrame) -> bytes:
        match frame.kind:
            case MessageType.SLEEP_COMMAND:
                sleep = parse(pb.SleepCommandMessage, frame.payload)
                sleep.wake_up_time = self._moment(sleep.wake_up_time)
                return sleep.SerializeToString()
            case MessageType.ONE_WAY_CALL_COMMAND:
                call = parse(pb.OneWayCallCommandMessage, frame.payload)
                if call.invoke_time:
                    call.invoke_time = self._moment(call.invoke_time)
                return call.SerializeToString()
            case _:
                return frame.payload

    def _moment(self, sent_ms: int) -> int:
        distance_ms = sent_ms - _machine_ms()
        number = round(distance_ms / STEP_MS)
        if 1 <= number <= len(self._durations):
            distance_ms = self._durations[number - 1]
        return max(1, self._virtual_ms() + distance_ms)


def patches(virtual_ms: Callable[[], int]) -> list[Patch]:
    """The patches that make the Python SDK record durations and give handlers virtual time.

    Empty if the SDK is not loaded.
    """
    return [Patch(*patch) for patch in python_sdk.clock_patches(_note, _Clock(virtual_ms))]


class _Clock:
    """Replaces the module `time` in the SDK's code."""

    def __init__(self, virtual_ms: Callable[[], int]) -> None:
        self._virtual_ms = virtual_ms

    def time(self) -> float:
        return self._virtual_ms() / 1000

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


def _note(duration_ms: int) -> int:
    """Record the duration of a sleep or delay, and return a placeholder for the SDK to use.

    If no durations are being recorded, return the duration itself.
    """
    durations = _noted.get()
    if durations is None:
        return duration_ms
    durations.append(duration_ms)
    return len(durations) * STEP_MS


def _machine_ms() -> int:
    return time.time_ns() // 1_000_000
