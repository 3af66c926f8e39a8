"""Decides which stream writes of an attempt go to the log: each once, in order, and within the
limits.

An attempt lives only in the memory of the leader that began it, so this does too.
Driven by `AttemptStream`.
"""

from __future__ import annotations

from typing import Final

from restate_node.types.execution.stream_rows import StreamWrite, size_of
from restate_node.types.execution.streams import STREAM_BYTES_MAX
from restate_node.types.messages.streams import WriteStatus

WRITERS_MAX: Final = 10_000


class StreamWriters:
    """The writers of one attempt."""

    def __init__(self, kept_bytes: int) -> None:
        """`kept_bytes` is the size of the text that earlier attempts have left."""
        self._size_bytes = kept_bytes
        self._counts: dict[str, int] = {}
        self._ended: set[str] = set()
        self._steps: set[tuple[str, str]] = set()
        self._cancelled_steps = 0
        self._cancelled_writers: frozenset[str] = frozenset()

    def cancel(self, steps: int) -> None:
        """Record that the invocation was cancelled when `steps` steps had begun.

        Later steps clean up.
        """
        self._cancelled_steps = steps
        self._cancelled_writers = frozenset(self._counts)

    def is_cancelled(self, write: StreamWrite) -> bool:
        """Whether the write's writer or step has begun before the cancellation."""
        is_earlier = write.step_number is not None and write.step_number < self._cancelled_steps
        return not write.is_replayed and (is_earlier or write.writer in self._cancelled_writers)

    def answer_to(self, write: StreamWrite) -> WriteStatus | None:
        """The answer to a write that is repeated or refused. None if it must go to the log."""
        count = self._counts.get(write.writer, 0)
        if write.sequence < count:
            return WriteStatus.DONE
        if write.sequence > count or write.writer in self._ended:
            return WriteStatus.OUT_OF_ORDER
        is_too_large = self._size_bytes + size_of(write.chunks) > STREAM_BYTES_MAX
        if is_too_large or (not count and len(self._counts) >= WRITERS_MAX):
            return WriteStatus.FULL
        return None

    def replaces(self, write: StreamWrite) -> bool:
        """Whether this is a step's first write to this part, which replaces the step's old text."""
        return bool(write.step) and (write.part, write.step) not in self._steps

    def written(self, write: StreamWrite) -> None:
        """Record that the write is on its way to the log."""
        self._size_bytes += size_of(write.chunks)
        self._counts[write.writer] = write.sequence + 1
        if not write.sequence:
            self._steps.add((write.part, write.step))
        if write.is_last:
            self._ended.add(write.writer)
