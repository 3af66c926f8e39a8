"""Keeps the SDK for Python from logging a traceback for each attempt of a handler that raises."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from restate_node.client.sdk import python_sdk

ORIGINS_MAX: Final = 100


class TracebackFilter(logging.Filter):
    """A log filter that passes only the first traceback for each source line that raises."""

    def __init__(self) -> None:
        super().__init__()
        self._origins: set[object] = set()
        self._held: list[logging.LogRecord] = []
        self._holders = 0
        self.has_dropped = False

    def filter(self, record: logging.LogRecord) -> bool:
        if not record.exc_info:
            return True
        kind, _, frames = record.exc_info
        origin = kind, tuple((frame.f_code, line) for frame, line in traceback.walk_tb(frames))
        if origin in self._origins or len(self._origins) >= ORIGINS_MAX:
            self.has_dropped = True
            return False
        self._origins.add(origin)
        if self._holders:
            self._held.append(record)
        return not self._holders

    def forget(self) -> None:
        """Drop the records that are held back: the error of the test shows their tracebacks."""
        self.has_dropped |= bool(self._held)
        self._held.clear()

    @contextmanager
    def held_back(self) -> Generator[None]:
        """Log the records only after the block, which may end with an error that shows them."""
        self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1
            if not self._holders:
                self._release()

    @contextmanager
    def installed(self) -> Generator[None]:
        """Filter the SDK's records within the block."""
        for name in python_sdk.LOGGERS:
            logging.getLogger(name).addFilter(self)
        try:
            yield
        finally:
            for name in python_sdk.LOGGERS:
                logging.getLogger(name).removeFilter(self)
            self._release()

    def _release(self) -> None:
        held, self._held = self._held, []
        for record in held:
            logging.getLogger(record.name).callHandlers(record)
