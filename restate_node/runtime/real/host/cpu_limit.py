"""How many cores this process may use: the least that its affinity and its control groups allow."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from restate_node.runtime.real.host.cgroups import GROUPS, OWN_GROUPS, read_groups


def usable_cores() -> int:
    """How many cores this process may use: at least 1."""
    return max(1, round(min([len(allowed_cores()), *control_group_cores()])))


def allowed_cores() -> set[int]:
    """The numbers of the cores on which this process may run."""
    if sys.platform != "darwin" and hasattr(os, "sched_getaffinity"):
        return os.sched_getaffinity(0)
    return set(range(os.cpu_count() or 1))


def control_group_cores(own_groups: Path = OWN_GROUPS, groups: Path = GROUPS) -> Iterator[float]:
    """Yield the CPU quotas, in cores, of this process's cgroup and of its ancestors."""
    read = partial(read_groups, own_groups=own_groups, groups=groups)
    version_1 = zip(read("cpu", "cpu.cfs_quota_us"), read("cpu", "cpu.cfs_period_us"), strict=True)
    version_2 = (text.partition(" ")[::2] for text in read("", "cpu.max"))
    for quota, period in (*version_1, *version_2):
        if quota.isdecimal() and period.isdecimal():
            yield int(quota) / int(period)
