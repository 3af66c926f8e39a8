"""Keeps the SDK from logging a traceback for each replay of a check.

A replay ends in a mismatch even if the code fits: that keeps it from running a step. The node logs
one line for each kind of real mismatch. Records of attempts pass unchanged.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from contextvars import ContextVar

from restate_node.client.sdk import python_sdk
from restate_node.types.workers.link import CHECK_HEADER

_is_check = ContextVar("is_check", default=False)


def quiet_if_check(headers: Iterable[Sequence[str]]) -> None:
    """Suppress the SDK's tracebacks in the calling task if the headers are a replay check's."""
    if any(name == CHECK_HEADER for name, _ in headers):
        _is_check.set(True)
        for name in python_sdk.LOGGERS:
            logging.getLogger(name).addFilter(_is_wanted)


def _is_wanted(_: logging.LogRecord) -> bool:
    return not _is_check.get()
