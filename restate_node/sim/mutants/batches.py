"""Deliberate bugs in batches over chains of calls, and in stops."""

from __future__ import annotations

from restate_node.protocol.invocation import call_chains
from restate_node.protocol.partition.flow.scheduler import Scheduler
from restate_node.protocol.partition.invocations import reservations
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.execution.batches import BatchAction


@mutant(call_chains, "is_covered")
def restart_takes_callees(inner: Original, row: object, action: BatchAction, *rest: object) -> bool:
    """A batch restarts a callee, and also its caller, which calls it again (O1)."""
    return action is not BatchAction.RESTART and inner(row, action, *rest)


@mutant(call_chains, "_had")
def cancel_forgets_callers(inner: Original, row: object, action: BatchAction) -> bool:
    """A repeated batch cancels the calls by which a cancelled caller undoes its work (O2)."""
    return action is not BatchAction.CANCEL and inner(row, action)


@mutant(reservations, "first_waiting")
def stop_frees_key(*_: object) -> None:
    """The key of a stopped call goes to the next call of the same stop (O3)."""


@mutant(Scheduler, "reserve")
def stop_frees_slot(*_: object) -> None:
    """The slot of a stopped call goes to the next call of the same stop (O3)."""
