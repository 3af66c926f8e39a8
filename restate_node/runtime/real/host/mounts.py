"""Finds files that are mounted by themselves, as by `docker run -v FILE` or a `subPath`.

Such a mount shows changes within the file. It never shows a new file that takes the name outside,
which is how editors, Kubernetes and certbot write.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mountinfo")
_ESCAPE: Final = re.compile(rb"\\([0-3][0-7]{2})")


def mounted_alone(paths: Iterable[str]) -> dict[str, bool]:
    """Find the files among `paths` that are mount points themselves.

    Maps each to whether it has been replaced outside the mount. Empty on other systems than Linux.
    """
    found: dict[str, bool] = {}
    points = _mount_points()
    for path in paths:
        with suppress(OSError, ValueError):
            if os.fsencode(os.path.realpath(path)) in points:
                found[os.path.abspath(path)] = os.stat(path).st_nlink == 0
    return found


def _mount_points() -> set[bytes]:
    try:
        points = [line.split(b" ")[4] for line in MOUNTS.read_bytes().splitlines()]
    except (OSError, IndexError):
        return set()
    return {_ESCAPE.sub(lambda code: bytes([int(code[1], 8)]), point) for point in points}
