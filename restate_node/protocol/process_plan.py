"""Decides how many ingress processes a node has beside its main process, and their memory.

Driven by `node.process`, which measures the machine.
"""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.types.options.settings import MEBIBYTE

AUTOMATIC_MAX: Final = 3
"""More would wait for the main process, even with HTTP/2 and TLS."""
MEMORY_PART: Final = 8
"""All ingress processes together get an eighth of the node's memory."""
PROCESS_BYTES_MIN: Final = 192 * MEBIBYTE


class ProcessPlan(msgspec.Struct, frozen=True):
    """The processes of one node."""

    ingress_count: int
    ingress_bytes: int
    """The memory of each ingress process."""
    main_bytes: int


def plan_processes(configured: int | None, cores: int, free_bytes: int) -> ProcessPlan:
    """`configured` includes the main process. None means as many as cores and memory allow."""
    part_bytes = free_bytes // MEMORY_PART
    if configured is None:
        count = min(cores - 1, part_bytes // PROCESS_BYTES_MIN, AUTOMATIC_MAX)
    else:
        count = configured - 1
    if count == 0:
        return ProcessPlan(0, 0, free_bytes)
    taken_bytes = min(max(part_bytes, count * PROCESS_BYTES_MIN), free_bytes // 2)
    return ProcessPlan(count, taken_bytes // count, free_bytes - taken_bytes)
