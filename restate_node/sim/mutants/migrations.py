"""Deliberate bugs in checks of journals, and in moves to other code."""

from __future__ import annotations

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.commands import repin
from restate_node.protocol.partition.invocations.lifecycle import run
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, find_invocation
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.wal import Repin, RepinTarget


@mutant(repin, "is_as_checked")
def move_ignores_growth(_: Original, record: InvocationRecord, change: RepinTarget) -> bool:
    """An invocation moves although its journal has grown since the check (R1)."""
    return record.random_seed == change.random_seed


@mutant(repin, "_repin")
def move_wakes(inner: Original, context: ApplyContext, command: Repin) -> object:
    """A move starts a suspended invocation, as a resume does (R1)."""
    status, change = inner(context, command), command.change
    record = find_invocation(context.rows, change.invocation)
    if record is not None and record.stage is Stage.SUSPENDED:
        run(context, change.invocation, record)
    return status
