"""What `restate-node dev` prints, and the error that ends it."""

from __future__ import annotations

import os
import termios
from collections.abc import Generator
from contextlib import contextmanager, suppress

from restate_node.runtime.terminal import visible


class DevError(Exception):
    """The command cannot go on. Each argument is one line that names a remedy."""


def say(*lines: str) -> None:
    """Print the lines in one piece, since the service writes to the same terminal."""
    print("".join(f"{visible(line)}\n" for line in lines), end="", flush=True)


@contextmanager
def terminal_restored() -> Generator[None]:
    """Restore the terminal after the block: a debugger that is killed leaves it without echo."""
    settings = None
    with suppress(termios.error):
        settings = termios.tcgetattr(0)
    try:
        yield
    finally:
        with suppress(termios.error):
            # A job in the background is stopped if it sets them.
            if settings is not None and settings != termios.tcgetattr(0) and _is_in_foreground():
                termios.tcsetattr(0, termios.TCSANOW, settings)


def _is_in_foreground() -> bool:
    with suppress(OSError):
        return os.tcgetpgrp(0) == os.getpgrp()
    return False
