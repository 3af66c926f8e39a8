"""Decides how many members a host has, their memory, and what the first does with each of the
others.

    in the cluster   marked   above `members`   has data
    yes              no       no                             run
    yes              one of these two                        retire
    no               yes                                     delete
    no               no                         yes          leave alone: an operator has removed it
    no               no       no                no           run, as a new node
    no               no       yes               no           delete, and forget

The first member *marks* another one before it takes the first step of its retirement. So a
retirement that has begun always ends, even if `members` was raised again meanwhile.

Invariant: data is deleted only after a retirement has moved it.

Driven by `node.members`.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum
from typing import Final

import msgspec

from restate_node.types.options.settings import MEBIBYTE

AUTOMATIC_MAX: Final = 12
"""The most members that a host gets automatically. Each then has two of the 24 partitions that a
cluster has by default."""
AUTOMATIC_BYTES_MIN: Final = 512 * MEBIBYTE


class MemberPlan(msgspec.Struct, frozen=True):
    """The planned number of members (node processes) on one host, and their memory."""

    wanted: int
    """The number of members that the host should have, including the first."""
    further: tuple[int, ...]
    """The numbers of the further members, also of those that must retire."""
    first_bytes: int
    further_bytes: int


def plan_members(
    configured: int | None, existing: Collection[int], cores: int, free_bytes: int
) -> MemberPlan:
    """Decide the number of members on a host, and the memory of each.

    `configured=None` means as many as cores and memory allow. `existing` are the members that have
    files on the disk. The first member gets twice the memory of the others, because it runs the SQL
    queries.
    """
    wanted = configured or max(1, min(cores, free_bytes // AUTOMATIC_BYTES_MIN - 1, AUTOMATIC_MAX))
    further = tuple(sorted({*range(2, wanted + 1), *existing}))
    share_bytes = free_bytes // (len(further) + 2)
    return MemberPlan(wanted, further, free_bytes - share_bytes * len(further), share_bytes)


class MemberAction(Enum):
    """What a host's first member does with one of its further members."""

    RUN = "run"
    RETIRE = "retire"
    DELETE = "delete"
    LEAVE_ALONE = "leave alone"


def action_for(
    *, is_wanted: bool, is_in_cluster: bool, is_marked: bool, has_data: bool
) -> MemberAction:
    """Decide what to do with a further member, by the table in this module's docstring."""
    if is_in_cluster:
        return MemberAction.RUN if is_wanted and not is_marked else MemberAction.RETIRE
    if is_marked:
        return MemberAction.DELETE
    if has_data:
        return MemberAction.LEAVE_ALONE
    return MemberAction.RUN if is_wanted else MemberAction.DELETE
