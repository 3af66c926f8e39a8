"""A small child process that renews or ends a worker's leases when the worker cannot.

A step that holds the GIL silences all threads of its process, as if its machine had vanished. And
to a node, a killed process looks like a proxy that reloads. The watchdog knows better:

    the worker's loop writes no byte for a while   it renews the worker's leases
    the worker has ended                           it ends them at once

This file is its program, too. Until it is needed, it imports nothing of this package. Then it calls
the function that the worker has sent ahead of its first byte.
"""

from __future__ import annotations

import os
import select
import sys

BEAT_S = 0.5
SILENT_S = 1.5


def has_beat(parent: int, within_s: float) -> bool | None:
    """Whether the worker's loop sends a heartbeat within `within_s`. None if it has exited."""
    is_readable = bool(select.select([0], [], [], within_s)[0])
    # A fork of the worker may keep the pipe open.
    has_ended = (is_readable and not os.read(0, 4096)) or os.getppid() != parent
    return None if has_ended else is_readable


def _main() -> None:
    parent, size_bytes, *path = sys.argv[1:]
    settings = b""
    while piece := os.read(0, int(size_bytes) - len(settings)):
        settings += piece
    while has_beat(int(parent), SILENT_S):
        pass
    sys.path[:] = path
    import pickle

    pickle.loads(settings)(int(parent))


if __name__ == "__main__":
    _main()
