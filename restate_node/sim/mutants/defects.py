"""Deliberate bugs that only a defective service shows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from restate_node.roles.admin.sql import arrow_tables
from restate_node.sim.mutant import mutant
from restate_node.types.execution.journal import Entry
from restate_node.wire import service_control


@mutant(service_control, "check_command")
def commands_are_not_checked(_: object, entry: Entry) -> None:
    """A malformed command reaches the log, and each replica stops at it."""


@mutant(arrow_tables, "_within_range")
def far_times_are_not_limited(_: object, column: object, values: Sequence[Any]) -> Sequence[Any]:
    """SQL gets times that Arrow or JSON cannot express."""
    return values


MUTANTS: Final = {bug.name: bug for bug in (commands_are_not_checked, far_times_are_not_limited)}
