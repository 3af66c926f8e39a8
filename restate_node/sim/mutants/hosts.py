"""Deliberate bugs in the counting of hosts. Only runs with members can find them."""

from __future__ import annotations

from typing import Final

from restate_node.sim.mutant import mutant
from restate_node.types import nodes


@mutant(nodes, "host_of")
def members_count_as_copies(_: object, name: str) -> str:
    """Each member counts as a host of its own, so one disk may get all copies."""
    return name


MUTANTS: Final = {members_count_as_copies.name: members_count_as_copies}
