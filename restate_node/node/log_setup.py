"""Sets up the log of a process from the options of its node."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from restate_node.runtime.log_filter import parse_log_filter
from restate_node.runtime.telemetry import (
    LineFormat,
    change_filter,
    configure,
    log_uncaught_exceptions,
)
from restate_node.types.options.node import NodeOptions


def configure_log(options: NodeOptions) -> Sequence[str]:
    """Returns warnings about `log-filter`."""
    colours = sys.stdout.isatty() and not options.log_disable_ansi_codes
    log_filter, complaints = parse_log_filter(options.log_filter)
    configure(LineFormat(options.log_format.value), log_filter, colours=colours)
    log_uncaught_exceptions()
    return complaints


def change_log_filter(options: NodeOptions) -> None:
    """Apply a reloaded `log-filter`."""
    change_filter(parse_log_filter(options.log_filter)[0])
