"""Sets up the log of a process from the options of its node, and ends it.

A process exits even if nobody reads its output. Its last lines then go to standard error. Its audit
records and the count of the other lines go to a file, and the next start logs them.
"""

from __future__ import annotations

import atexit
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from restate_node.runtime.log_filter import parse_log_filter
from restate_node.runtime.log_queue import LogLine, LogWriter
from restate_node.runtime.real.host.memory import share_heaps
from restate_node.runtime.telemetry import (
    LineFormat,
    change_filter,
    configure,
    log_queue,
    log_uncaught_exceptions,
    name_node,
    report_drops,
)
from restate_node.runtime.terminal import visible
from restate_node.types.options.choices import LogFormat
from restate_node.types.options.node import NodeOptions

UNWRITTEN_FILE: Final = "unwritten-audit.log"
LAST_LINES_MAX: Final = 10
STDERR_S_MAX: Final = 1.0


def configure_log(options: NodeOptions, member: int | None = None) -> Sequence[str]:
    """Set up the log of this process. Returns warnings about `log-filter`."""
    colours = sys.stdout.isatty() and not options.log_disable_ansi_codes
    log_filter, complaints = parse_log_filter(options.log_filter)
    share_heaps()  # The writer is the first thread.
    writer = LogWriter(sys.stdout, report_drops)
    configure(LineFormat(options.log_format.value), log_filter, colours=colours, output=writer)
    name_node(lambda: str(options.node_name), member)
    log_uncaught_exceptions()
    unwritten = Path(options.base_dir, str(options.node_name), UNWRITTEN_FILE).absolute()
    _replay(writer, unwritten)
    atexit.register(_end_log, writer, unwritten)
    return complaints


def change_log_filter(options: NodeOptions) -> None:
    """Apply a reloaded `log-filter`."""
    change_filter(parse_log_filter(options.log_filter)[0])


def print_on_terminal(text: str, log_format: LogFormat) -> None:
    """Print text for a person after the lines logged so far. Files, pipes and JSON get none."""
    if (
        (writer := log_queue()) is not None
        and sys.stdout.isatty()
        and log_format is not LogFormat.JSON
    ):
        writer.write(text)


def drain_log() -> None:
    """Wait briefly until all log lines are written."""
    if isinstance(writer := log_queue(), LogWriter):
        writer.drain()


def print_failure(message: str) -> None:
    """Say on standard error, after all log lines, why the process ends."""
    drain_log()
    _to_stderr(f"restate-node: {visible(message)}\n")


def _to_stderr(text: str) -> None:
    """Write to standard error, with a time limit: it may be the same full pipe as the log."""
    writer = LogWriter(sys.stderr)
    writer.write(text)
    writer.drain(STDERR_S_MAX)


def _replay(writer: LogWriter, unwritten: Path) -> None:
    with suppress(OSError):
        for line in unwritten.read_bytes().splitlines():
            writer.put(LogLine(f"{line.decode(errors='replace')}\n", is_audit=True))
        unwritten.unlink()


def _end_log(writer: LogWriter, unwritten: Path) -> None:
    if writer.drain() and not writer.dropped_audit_records:
        return
    lines = writer.stop()
    writer.count_dropped(line for line in lines if not line.is_audit)
    if writer.dropped:
        report_drops(writer.dropped, writer.dropped_audit_records)
    report = list(iter(writer.take, None))
    kept = [line for line in lines if line.is_audit] + report
    shown = lines[-LAST_LINES_MAX:] + report
    try:
        with unwritten.open("a", encoding="utf-8", errors="replace") as file:
            file.writelines(line.text for line in kept)
            file.flush()
            os.fsync(file.fileno())
    except OSError:
        shown += kept
    _to_stderr("".join(line.text for line in dict.fromkeys(shown)))
