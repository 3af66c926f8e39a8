"""Reads the limits that a container or a systemd unit sets for this process."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

OWN_GROUPS: Final = Path("/proc/self/cgroup")
GROUPS: Final = Path("/sys/fs/cgroup")


def read_groups(controller: str, name: str, own_groups: Path, groups: Path) -> Iterator[str]:
    """Yield the content of the file `name` for this process's cgroup and each of its ancestors.

    For cgroups v2, which have a single tree, `controller` is empty.
    """
    lines = re.findall(r"^\d+:([^:\n]*):/(.*)$", read_or_empty(own_groups), re.MULTILINE)
    group = Path(next((path for names, path in lines if controller in names.split(",")), ""))
    for directory in (group, *group.parents):
        yield read_or_empty(groups / controller / directory / name).strip()


def read_or_empty(path: Path) -> str:
    """The content of a file; empty if it does not exist."""
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
