"""Shows the progress of a long call on stderr, so that stdout stays one document.

A terminal sees one line that changes; a file or a pipe gets a new line now and then.
"""

from __future__ import annotations

import sys
from math import ceil
from time import monotonic
from typing import Final

from restate_node.runtime.terminal import visible
from restate_node.tools.ctl.output.times import spoken

QUIET_REPORTS: Final = 10
"""Without a terminal, one line is printed for this many reports, which are a second apart."""
ESTIMATE_AFTER_S: Final = 3.0

WIDTH = 30
_ERASE = "\r\x1b[K"


class Progress:
    """The progress of one task in percent. Call `show` with each report and `end` once."""

    def __init__(self, label: str) -> None:
        self._label = visible(label)
        self._reports = 0
        self._is_terminal = sys.stderr.isatty()
        self._first: tuple[float, int] | None = None
        """The time of the first report, and how much was done then."""

    def show(self, done: int, total: int | None) -> None:
        """Show that `done` of `total` is done. The total may be unknown."""
        share = f"{min(100, done * 100 // total)} %" if total else "…"
        began_s, began_at = self._first = self._first or (monotonic(), done)
        took_s = monotonic() - began_s
        if total and began_at < done < total and took_s > ESTIMATE_AFTER_S:
            left_s = took_s * (total - done) / (done - began_at)
            share += f", about {spoken(1000 * ceil(left_s))} left"
        if self._is_terminal:
            sys.stderr.write(f"{_ERASE}{self._label}: {share}")
        elif self._reports % QUIET_REPORTS == 0:
            sys.stderr.write(f"{self._label}: {share}\n")
        sys.stderr.flush()
        self._reports += 1

    def end(self, outcome: str) -> None:
        """Print the outcome, and end the line."""
        start = _ERASE if self._is_terminal else ""
        sys.stderr.write(f"{start}{self._label}: {visible(outcome):<6}\n")
        sys.stderr.flush()


def bar_line(title: str, done: int, total: int, detail: str = "") -> str:
    """A progress bar such as `Copying ███████░░░░ 64 % 640/1000 records`.

    It is full when there is nothing to do.
    """
    share = 1.0 if total <= 0 else min(1.0, done / total)
    filled = int(share * WIDTH)
    bar = "█" * filled + "░" * (WIDTH - filled)
    line = f"{title} {bar} {int(share * 100):3} % {done}/{total}"
    return f"{line} {detail}" if detail else line


class ProgressBar:
    """A progress bar, shown only on a terminal. Call `clear` before printing anything else."""

    def __init__(self) -> None:
        self._visible = sys.stderr.isatty()
        self._drawn = ""

    def draw(self, line: str) -> None:
        """Draw this line in place of the previous one."""
        line = visible(line)
        if self._visible and line != self._drawn:
            sys.stderr.write(_ERASE + line)
            sys.stderr.flush()
            self._drawn = line

    def clear(self) -> None:
        """Erase the bar, and leave an empty line."""
        if self._drawn:
            sys.stderr.write(_ERASE)
            sys.stderr.flush()
            self._drawn = ""


class Meter:
    """Shows how many items a long step has done. A short step shows nothing. Use it in `with`."""

    def __init__(self, label: str, total: int | None = None) -> None:
        self._label = label
        self._total = total
        self._done = 0
        self._bar = ProgressBar()
        self._is_terminal = sys.stderr.isatty()
        self._shown_s = monotonic()

    def __enter__(self) -> Meter:
        return self

    def __exit__(self, *_: object) -> None:
        self._bar.clear()

    def add(self, count: int) -> None:
        self._done += count
        if monotonic() - self._shown_s < (1 if self._is_terminal else QUIET_REPORTS):
            return
        self._shown_s = monotonic()
        line = f"{self._label}: {self._done}" + (f" of {self._total}" if self._total else "")
        if self._is_terminal:
            self._bar.draw(line)
        else:
            sys.stderr.write(f"{line}\n")
