"""Log lines wait in a bounded queue, so that a stalled reader of the log blocks no event loop.

    put ─▶ newest lines ─ full ─▶ the oldest is dropped and counted,
                                  or, if it is an audit record, moves to a reserve of its own

Lines leave in their order. The newest is never dropped, so a fatal error is not.

While the reader keeps up, a caller waits for its line, so that a crash loses none. These waits take
at most `WAIT_S_MAX` at a time, and `WAIT_SHARE_MAX` of all time.

Nodes, workers and `restate-ingest` use it, so it MUST need only the standard library.
"""

from __future__ import annotations

import io
import math
import os
import select
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import copy_context
from itertools import count
from typing import Final, NamedTuple, TextIO, TypeAlias

QUEUED_CHARACTERS_MAX: Final = 4 * 1024 * 1024
"""The size limit of the queue of newest lines, and again of the reserve of older audit records."""
WRITE_BYTES_MAX: Final = getattr(select, "PIPE_BUF", 512)
"""The size limit of one write. The members of a host share their output, and a pipe may interleave
longer writes."""
WRITES_PER_REPORT: Final = 64
"""The most writes between two reports of dropped lines: a reader that never catches up must learn
of them, too."""
WAIT_S_MAX: Final = 0.015
WAIT_SHARE_MAX: Final = 0.05
DRAIN_S_MAX: Final = 2.0

ReportDrops: TypeAlias = Callable[[int, int], object]
"""Logs how many lines were dropped since the start, and how many of them were audit records."""


class LogLine(NamedTuple):
    """One event, with its line break."""

    text: str
    is_audit: bool = False


class _LineBuffer:
    """A queue that knows its size."""

    def __init__(self) -> None:
        self.lines = deque[LogLine]()
        self._characters = 0

    def push(self, line: LogLine) -> list[LogLine]:
        """Add a line, and return the old lines that no longer fit."""
        self.lines.append(line)
        self._characters += len(line.text)
        evicted: list[LogLine] = []
        while self._characters > QUEUED_CHARACTERS_MAX and len(self.lines) > 1:
            evicted.append(self.pop())
        return evicted

    def pop(self) -> LogLine:
        line = self.lines.popleft()
        self._characters -= len(line.text)
        return line


class LogQueue(io.StringIO):
    """A stream to which any thread may write whole lines. A subclass delivers them."""

    def __init__(self, report: ReportDrops | None = None) -> None:
        super().__init__()
        self._report = report
        self._changed = threading.Condition()
        self._newest = _LineBuffer()
        self._reserve = _LineBuffer()
        self._reported = 0
        self.dropped = 0
        self.dropped_audit_records = 0

    def write(self, s: str, /) -> int:
        self.put(LogLine(s))
        return len(s)

    def put(self, line: LogLine) -> None:
        """Add a line."""
        with self._changed:
            for old in self._newest.push(line):
                self.count_dropped(self._reserve.push(old) if old.is_audit else [old])
            self._changed.notify_all()

    def take(self) -> LogLine | None:
        """Remove the oldest line."""
        with self._changed:
            return self._oldest.pop() if self._oldest.lines else None

    def count_dropped(self, lines: Iterable[LogLine]) -> None:
        """Count lines that will never reach the reader."""
        with self._changed:
            for line in lines:
                self.dropped += 1
                self.dropped_audit_records += line.is_audit

    def report_drops(self) -> None:
        """Log the number of dropped lines, if it has grown since the last report."""
        if self._report is not None and self.dropped > self._reported:
            self._reported = self.dropped
            self._report(self.dropped, self.dropped_audit_records)

    @property
    def _oldest(self) -> _LineBuffer:
        return self._reserve if self._reserve.lines else self._newest


class LogWriter(LogQueue):
    """Writes the lines to a stream, on a thread of its own. Call `drain` before the exit."""

    def __init__(self, stream: TextIO, report: ReportDrops | None = None) -> None:
        super().__init__(report)
        self._stream = stream
        self._pid = os.getpid()
        self._writing: list[LogLine] = []
        self._is_stopped = False
        self._waited_until_s = -math.inf
        """The time up to which earlier waits have used their allowed share of all time."""
        run = copy_context().run
        threading.Thread(target=run, args=(self._run,), name="log writer", daemon=True).start()

    def put(self, line: LogLine) -> None:
        if os.getpid() != self._pid:  # A forked child lacks the thread.
            self._write(line.text)
            return
        keeps_up = self._is_idle()
        super().put(line)
        if keeps_up:
            self._wait_briefly()

    def drain(self, timeout_s: float = DRAIN_S_MAX) -> bool:
        """Block until all lines are written. False after the timeout."""
        if os.getpid() != self._pid:
            return True
        with self._changed:
            return self._changed.wait_for(self._is_idle, timeout_s)

    def stop(self) -> list[LogLine]:
        """Stop writing. Removes and returns all lines, including the lines of a blocked write."""
        with self._changed:
            self._is_stopped = True
            return [*self._writing, *iter(self.take, None)]

    def _is_idle(self) -> bool:
        return not self._writing and not self._oldest.lines

    def _wait_briefly(self) -> None:
        now_s = time.monotonic()
        since_s = max(self._waited_until_s, now_s - WAIT_S_MAX / WAIT_SHARE_MAX)
        if since_s < now_s:
            self.drain((now_s - since_s) * WAIT_SHARE_MAX)
            self._waited_until_s = since_s + (time.monotonic() - now_s) / WAIT_SHARE_MAX

    def _run(self) -> None:
        for batch in count():
            if not self._write(self._next_batch()):
                self.count_dropped(self._writing)
            elif not self._oldest.lines or batch % WRITES_PER_REPORT == 0:
                self.report_drops()

    def _next_batch(self) -> str:
        """Take several lines for one write, because each write waits for the interpreter lock."""
        with self._changed:
            self._writing = []
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._oldest.lines and not self._is_stopped)
            size_bytes = 0
            while lines := self._oldest.lines:
                size_bytes += len(lines[0].text.encode(errors="replace"))
                if self._writing and size_bytes > WRITE_BYTES_MAX:
                    break
                self._writing.append(self._oldest.pop())
            return "".join(line.text for line in self._writing)

    def _write(self, text: str) -> bool:
        """Write the text. False if the stream fails, as a closed terminal or a full disk does."""
        try:
            _write_unbuffered(self._stream, text)
        except (OSError, ValueError):
            return False
        return True


def _write_unbuffered(stream: TextIO, text: str) -> None:
    """Write to the stream's descriptor.

    A blocked write to the stream itself would hold a lock that Python needs for its exit.
    """
    try:
        descriptor = stream.fileno()
    except (AttributeError, io.UnsupportedOperation):
        stream.write(text)
        return
    data = text.encode(stream.encoding, stream.errors or "replace")
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:
            select.select([], [descriptor], [])
