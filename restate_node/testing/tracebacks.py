"""Keeps the SDK for Python from logging a traceback for each attempt of a handler that raises."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from restate_node.runtime import python_sdk

RECORDS_MAX: Final = 100


class Tracebacks(logging.Filter):
    """Holds back the first record for each line that raises, and drops the others."""

    def __init__(self) -> None:
        super().__init__()
        self._first: dict[object, logging.LogRecord] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if not record.exc_info:
            return True
        kind, _, frames = record.exc_info
        origin = tuple((frame.f_code, line) for frame, line in traceback.walk_tb(frames))
        if len(self._first) < RECORDS_MAX:
            self._first.setdefault((kind, origin), record)
        return False

    def forget(self) -> None:
        """The error of the test shows the tracebacks."""
        self._first.clear()

    @contextmanager
    def held_back(self) -> Generator[None]:
        """Log what is left of them after the block."""
        for name in python_sdk.LOGGERS:
            logging.getLogger(name).addFilter(self)
        try:
            yield
        finally:
            for name in python_sdk.LOGGERS:
                logging.getLogger(name).removeFilter(self)
            for record in self._first.values():
                logging.getLogger(record.name).handle(record)
