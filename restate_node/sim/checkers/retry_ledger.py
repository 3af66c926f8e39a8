"""O4: after retries, no finished step has run again, unless a flag names it. O5: a transfer that
ends has withdrawn once more than it has refunded.

A crash may repeat a step that has no stored result, and handlers never see the receipt of that run.
So the ledger has only the receipts that handlers got.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.batches import PaidStepFinished, TransferEnded
from restate_node.sim.history.events import History

NAMED = ("withdraw", "deposit prepare", "refund")
"""What `--from` repeats in a transfer: all that has finished before its deposit succeeds."""


def _ledger(history: History) -> defaultdict[str, set[int]]:
    receipts = defaultdict[str, set[int]](set)
    for event in history.of(PaidStepFinished):
        receipts[event.step].add(event.receipt)
    return receipts


def paid_twice(history: History) -> Iterator[str]:
    for step, receipts in _ledger(history).items():
        if len(receipts) > 1 and not step.partition(" ")[2].startswith(NAMED):
            yield f"the step {step!r} has finished with the receipts {sorted(receipts)}"


def unbalanced(history: History) -> Iterator[str]:
    ledger = _ledger(history)
    for key in dict.fromkeys(event.key for event in history.of(TransferEnded)):
        withdrawn, refunded = (len(ledger[f"{key} {one} ask"]) for one in ("withdraw", "refund"))
        if withdrawn != refunded + 1:
            yield f"{key} has deposited after {withdrawn} withdrawals and {refunded} refunds"


CHECKERS = (
    Checker("O4", "a retry runs no finished step again, unless a flag names it", paid_twice),
    Checker("O5", "a retry does not go on with work that was undone", unbalanced),
)
