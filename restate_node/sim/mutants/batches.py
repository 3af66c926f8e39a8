"""Deliberate bugs in batches over chains of calls, in stops, retries and restarts."""

from __future__ import annotations

from msgspec.structs import replace

from restate_node.protocol.invocation import call_chains
from restate_node.protocol.partition.commands import calls, workflow_restart
from restate_node.protocol.partition.flow.scheduler import Scheduler
from restate_node.protocol.partition.invocations import reservations
from restate_node.roles.admin.replay import retry_planner
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.execution.batches import BatchAction
from restate_node.types.execution.invocations import RAW_ID_BYTES, Invocation
from restate_node.types.execution.retries import RetryTerms


@mutant(call_chains, "is_covered")
def restart_takes_callees(inner: Original, row: object, action: BatchAction, *rest: object) -> bool:
    """A batch restarts a callee, and also its caller, which calls it again (O1)."""
    return action is not BatchAction.RESTART and inner(row, action, *rest)


@mutant(call_chains, "_had")
def cancel_forgets_callers(
    inner: Original, row: object, action: BatchAction, callee: object
) -> bool:
    """A repeated batch cancels the calls by which a cancelled caller undoes its work (O2)."""
    return action is not BatchAction.CANCEL and inner(row, action, callee)


@mutant(reservations, "first_waiting")
def stop_frees_key(*_: object) -> None:
    """The key of a stopped call goes to the next call of the same stop (O3)."""


@mutant(Scheduler, "is_awaited")
def stop_frees_slot(*_: object) -> None:
    """The slot of a stopped call goes to the next call of the same stop (O3)."""


@mutant(reservations, "digest_of")
def stop_holds_all_back(*_: object) -> int:
    """A reservation keeps its keys and slots from the calls of other callers, too (F5)."""
    return 0


@mutant(calls, "find_later_call")
def retry_forgets_kept_calls(*_: object) -> None:
    """A retried handler makes the calls again that the operator has kept (O4)."""


@mutant(retry_planner, "divide")
def retry_keeps_refunds(
    inner: Original, journal: object, codec: object, terms: RetryTerms, now_ms: int
) -> object:
    """A retry does not ask about a refund, and goes on after it (O5)."""
    return inner(journal, codec, replace(terms, repeat=(*terms.repeat, "refund")), now_ms)


@mutant(workflow_restart, "begin_again")
def restarts_share_a_seed(
    inner: Original, context: object, call: Invocation, *rest: object
) -> None:
    """A workflow that starts over twice gives the bank the same key again (O5)."""
    is_replaced = call.restarted_from == call.id
    inner(context, replace(call, random_seed=1) if is_replaced else call, *rest)


@mutant(calls, "seed_of")
def callee_keeps_its_seed(inner: Original, callee: bytes, caller: bytes, number: int) -> int:
    """A purged callee begins again with its former random values (O5)."""
    return inner(callee, caller[:RAW_ID_BYTES], number)
