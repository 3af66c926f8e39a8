"""The process behind a `VolatileDisk`: a FUSE server of one file, with a volatile write cache.

Its arguments are the descriptor of /dev/fuse, the image, and the disk's mount point. It takes
commands on its input, and echoes each: `FREEZE`, or the number and content of writes that fail. The
end of the input is the power loss: each block then keeps one of the contents that it had since the
last flush, at random.

`linux/fuse.h` defines the messages.
"""

from __future__ import annotations

import errno
import os
import random
import select
import struct
import subprocess
import sys
from collections import defaultdict
from contextlib import suppress
from typing import Final

FREEZE: Final = b"freeze"
BLOCK_BYTES: Final = 4096
WRITE_BYTES_MAX: Final = 128 * 1024
FLUSH_S: Final = 0.005
"""Long enough that a power loss under load usually meets a flush."""

GETATTR, OPEN, READ, WRITE, FSYNC, INIT = 3, 14, 15, 16, 20, 26
UNANSWERED: Final = (2, 36, 42)
"""FORGET, INTERRUPT and BATCH_FORGET."""
BIG_WRITES, DIRECT_IO = 1 << 5, 1
REQUEST: Final = struct.Struct("<4xIQ24x")
"""Opcode and id."""
RANGE: Final = struct.Struct("<8xQI20x")
"""Offset and size of a read or write."""
REPLY: Final = struct.Struct("<IiQ")
"""Length, negated error number and id."""


class Device:
    def __init__(self, fuse: int, image: int) -> None:
        self._fuse = fuse
        self._image = image
        self._overwritten: defaultdict[int, list[bytes]] = defaultdict(list)
        """By the offset of a block, its earlier contents since the last flush."""
        self._failures_left = 0
        self._failing_content = b""

    def serve(self) -> None:
        """Raises EOFError at the power loss."""
        while True:
            if self._fuse in select.select([self._fuse, sys.stdin], [], [])[0]:
                with suppress(FileNotFoundError, BlockingIOError):  # The request was withdrawn.
                    self._answer(os.read(self._fuse, 2 * WRITE_BYTES_MAX))
            self._take_command(within_s=0)

    def lose_cache(self) -> None:
        for offset, contents in self._overwritten.items():
            os.pwrite(self._image, random.choice([*contents, b""]), offset)

    def _take_command(self, within_s: float) -> None:
        if not select.select([sys.stdin], [], [], within_s)[0]:
            return
        command = os.read(sys.stdin.fileno(), select.PIPE_BUF)
        os.write(sys.stdout.fileno(), command)
        if command in (FREEZE, b""):
            sys.stdin.read()
            raise EOFError
        count, _, self._failing_content = command.partition(b" ")
        self._failures_left = int(count)

    def _answer(self, request: bytes) -> None:
        opcode, unique = REQUEST.unpack_from(request)
        if opcode in UNANSWERED:
            return
        try:
            body, error = self._execute(opcode, request[REQUEST.size :]), 0
        except OSError as failure:
            body, error = b"", failure.errno
        os.write(self._fuse, REPLY.pack(REPLY.size + len(body), -error, unique) + body)

    def _execute(self, opcode: int, arguments: bytes) -> bytes:
        if opcode == INIT:  # version 7.31
            return struct.pack("<2I4xI4xI40x", 7, 31, BIG_WRITES, WRITE_BYTES_MAX)
        if opcode == GETATTR:  # inode, size, mode and links
            image = os.fstat(self._image)
            return struct.pack("<16x2Q44x2I20x", 1, image.st_size, image.st_mode, 1)
        if opcode == OPEN:
            return struct.pack("<8xI4x", DIRECT_IO)
        if opcode == READ:
            offset, size = RANGE.unpack_from(arguments)
            return os.pread(self._image, size, offset)
        if opcode == WRITE:
            offset, size = RANGE.unpack_from(arguments)
            self._write(offset, arguments[RANGE.size :])
            return struct.pack("<I4x", size)
        if opcode == FSYNC:
            self._take_command(within_s=FLUSH_S)
            self._overwritten.clear()
            return b""
        raise OSError(errno.ENOSYS, "not needed")

    def _write(self, offset: int, data: bytes) -> None:
        if self._failures_left and self._failing_content in data:
            self._failures_left -= 1
            raise OSError(errno.EIO, "as ordered")
        for block in range(offset - offset % BLOCK_BYTES, offset + len(data), BLOCK_BYTES):
            self._overwritten[block].append(os.pread(self._image, BLOCK_BYTES, block))
        os.pwrite(self._image, data, offset)


def main(fuse: int, image: str, mount_point: str) -> None:
    """Unmounts at its end, so that a killed test leaves no mount behind."""
    device = Device(fuse, os.open(image, os.O_RDWR))
    try:
        device.serve()
    except EOFError:
        device.lose_cache()
    finally:
        os.close(fuse)
        subprocess.run(["umount", "--lazy", mount_point], check=True)


if __name__ == "__main__":
    main(int(sys.argv[1]), *sys.argv[2:])
