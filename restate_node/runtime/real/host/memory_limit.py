"""How much memory this process may still take: the least that the machine, its control groups (a
container, a systemd unit) and the limits of the process allow.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from restate_node.runtime.real.host.cgroups import (
    GROUPS,
    OWN_GROUPS,
    read_groups,
    read_or_empty,
)

LIMIT_FILES: Final = (("", "memory.max"), ("", "memory.high"), ("memory", "memory.limit_in_bytes"))
"""The controller and the file of each memory limit of control groups."""
UNKNOWN_BYTES: Final = 4 * 1024**3
"""The assumed memory if the system does not report it."""


def free_memory_bytes() -> int:
    """The memory that this process may still take now."""
    taken_bytes = resident_bytes()
    limits = [_machine_bytes() - taken_bytes]
    limits += [limit - taken_bytes for limit in control_group_limits()]
    if (limit := _address_space_bytes()) is not None:
        limits.append(limit - _status("VmSize"))
    return max(0, min(limits))


def control_group_limits(own_groups: Path = OWN_GROUPS, groups: Path = GROUPS) -> Iterator[int]:
    """Yield the memory limits, in bytes, of this process's cgroup and of its ancestors."""
    for controller, name in LIMIT_FILES:
        limits = read_groups(controller, name, own_groups, groups)
        yield from (int(limit) for limit in limits if limit.isdecimal())


def resident_bytes() -> int:
    """The memory that this process uses, or 0 if the system does not report it."""
    return _status("VmRSS")


def _machine_bytes() -> int:
    try:
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (AttributeError, ValueError, OSError):
        return UNKNOWN_BYTES


def _address_space_bytes() -> int | None:
    """The limit of the address space (`ulimit -v`), if there is one."""
    limit = resource.getrlimit(resource.RLIMIT_AS)[0]
    return None if limit == resource.RLIM_INFINITY else limit


def _status(name: str) -> int:
    """The value of a field of /proc/self/status in bytes, or 0 if the field is missing."""
    text = read_or_empty(Path("/proc/self/status"))
    line = next((line for line in text.splitlines() if line.startswith(f"{name}:")), "0 0")
    return int(line.split()[1]) * 1024
