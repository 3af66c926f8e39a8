"""The program of the process that hashes copies of partition stores for a worker.

`roles.worker.comparison.hashing` is the node's side. Standard input is a socket to it, and the
process ends when that ends.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from pathlib import Path
from queue import SimpleQueue
from typing import Final

import msgspec

from restate_node.roles.worker.comparison.hashing import LENGTH_BYTES, framed, hash_copy
from restate_node.runtime.real.disk import RealDisk
from restate_node.types.messages.comparisons import HashRows

HASH_PROGRAM: Final = "restate_node.node.hash_child"
DIRECTORY_VARIABLE: Final = "HASHED_DATA_DIRECTORY"
NICENESS: Final = 10


def main() -> None:
    """Answer one request after the other."""
    os.nice(NICENESS)
    disk, requests = RealDisk(Path(os.environ[DIRECTORY_VARIABLE])), SimpleQueue[bytes]()
    threading.Thread(target=_receive, args=(requests,), daemon=True).start()
    with os.fdopen(os.dup(sys.stdin.fileno()), "wb") as sending:
        while True:
            path, request = msgspec.msgpack.decode(requests.get(), type=tuple[str, HashRows])
            sending.write(framed(asyncio.run(hash_copy(disk, path, request))))
            sending.flush()


def _receive(requests: SimpleQueue[bytes]) -> None:
    try:
        while length := sys.stdin.buffer.read(LENGTH_BYTES):
            requests.put(sys.stdin.buffer.read(int.from_bytes(length)))
    finally:
        os._exit(0)  # also while the main thread is hashing


if __name__ == "__main__":
    main()
