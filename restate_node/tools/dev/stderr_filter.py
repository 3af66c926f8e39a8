"""Passes the service's standard error to the terminal, except while the node checks new code by
replaying journals.

SDKs log a mismatch for each replay of a check, also if the code fits. The node reports the real
mismatches, and the failures of attempts.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

CHUNK_BYTES: Final = 1024 * 1024
"""The size of a read: more than a pipe holds, so one read empties it."""
HELD_BYTES_MAX: Final = 1024 * 1024


class StderrFilter:
    """Forwards one process's standard error to the terminal, and can hold it back.

    The last part of the output that was held back goes to the file `log`.
    """

    def __init__(self, log: Path) -> None:
        self._log = log
        self._near, self.descriptor = os.pipe()
        self._held: bytearray | None = None
        os.set_blocking(self._near, False)

    @contextmanager
    def passing(self) -> Generator[None]:
        """Read the pipe during the block, and then close it."""
        loop = asyncio.get_running_loop()
        loop.add_reader(self._near, self._read)
        try:
            yield
        finally:
            loop.remove_reader(self._near)
            self._read()
            os.close(self._near)
            os.close(self.descriptor)

    def hold(self) -> None:
        """Keep further output from the terminal."""
        self._read()
        self._held = bytearray()

    def release(self, *, shows: bool = False) -> None:
        """End `hold`. The held output goes to the terminal if `shows` is true, else to the log."""
        self._read()
        held, self._held = self._held, None
        if held and shows:
            _show(held)
        elif held:
            with suppress(OSError):
                self._log.write_bytes(held)

    def _read(self) -> None:
        with suppress(BlockingIOError):
            data = os.read(self._near, CHUNK_BYTES)
            if self._held is None:
                _show(data)
            else:
                self._held += data
                del self._held[:-HELD_BYTES_MAX]


def _show(data: bytes | bytearray) -> None:
    with suppress(OSError):
        sys.stderr.buffer.write(data)
        sys.stderr.buffer.flush()
