"""A real file system that can lose power, or fail a write. It needs `block-devices`.

ext4 ─▶ loop device ─▶ FUSE ─▶ `volatile_device` ─▶ image
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from tests.process import volatile_device


class VolatileDisk:
    """Mounted at `path` within its `with` block."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._image = path.with_suffix(".image")

    def __enter__(self) -> Self:
        self.path.mkdir(parents=True)
        _run("mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_journal_init=1", self._image, "4G")
        self.power_on()
        return self

    def __exit__(self, *_: object) -> None:
        self.power_off()
        self._image.unlink()

    def power_on(self) -> None:
        (file := self.path.with_suffix(".device")).touch()
        with ExitStack() as handles:  # The file system keeps what it needs until its unmount.
            fuse = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK)
            handles.callback(os.close, fuse)
            options = f"fd={fuse},rootmode=100000,user_id=0,group_id=0"
            _run("mount", "-i", "-t", "fuse", "-o", options, "volatile", file, pass_fds=[fuse])
            handles.callback(_run, "umount", "--lazy", file)
            self._device = subprocess.Popen(
                [sys.executable, "-I", volatile_device.__file__, str(fuse), self._image, self.path],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
                pass_fds=[fuse],
                start_new_session=True,
            )
            loop = _run("losetup", "--find", "--show", "--direct-io=on", file)
            handles.callback(_run, "losetup", "--detach", loop)
            _run("mount", "-o", "noinit_itable,errors=remount-ro", loop, self.path)

    def power_off(self) -> None:
        if self._device.returncode is None:
            self._device.communicate()
        assert self._device.returncode == 0

    def freeze(self) -> None:
        """Answer no further request."""
        self._order(volatile_device.FREEZE)

    def fail_writes_of(self, content: bytes, count: int) -> None:
        """Fail the next writes that contain this. One of ext4's journal would end all writing."""
        self._order(b"%d %s" % (count, content))

    def _order(self, command: bytes) -> None:
        self._device.stdin.write(command)
        assert self._device.stdout.read(len(command)) == command


def cut_power(
    disks: Sequence[VolatileDisk], processes: Sequence[subprocess.Popen[bytes]] = ()
) -> None:
    """All lose power together, so no process sees an error. The disks are then mounted again."""
    for disk in disks:
        disk.freeze()
    for process in processes:
        process.kill()
    for disk in disks:
        disk.power_off()
    for process in processes:
        process.wait()
    for disk in disks:
        disk.power_on()


def _run(*command: str | Path, pass_fds: Sequence[int] = ()) -> str:
    return subprocess.check_output(command, pass_fds=pass_fds, text=True).strip()
