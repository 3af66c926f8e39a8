"""A pipe whose reader has stalled."""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import TextIO


@contextmanager
def full_pipe() -> Generator[tuple[TextIO, TextIO]]:
    """The ends for reading and writing. It is filled with empty lines."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writing, b"\n" * 4096)
    os.set_blocking(writing, True)
    with open(writing, "w", encoding="utf-8") as sink, open(reading, encoding="utf-8") as source:
        yield source, sink
