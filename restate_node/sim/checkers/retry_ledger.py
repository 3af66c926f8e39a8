"""O4: after retries, no finished step has run again, unless its run has started over. O5: a
transfer that ships was charged once more than it was refunded.

A crash may repeat a step that has no stored result, and handlers never see the receipt of that run.
So the ledger has only the receipts that handlers got.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.batches import PaidStepFinished, PaymentBooked, TransferEnded
from restate_node.sim.history.events import History

RESTARTED = "ship prepare"
"""What a transfer repeats when it starts over."""


def _ledger(history: History) -> defaultdict[str, set[int]]:
    receipts = defaultdict[str, set[int]](set)
    for event in history.of(PaidStepFinished):
        receipts[event.step].add(event.receipt)
    return receipts


def paid_twice(history: History) -> Iterator[str]:
    for step, receipts in _ledger(history).items():
        if len(receipts) > 1 and not step.endswith(RESTARTED):
            yield f"the step {step!r} has finished with the receipts {sorted(receipts)}"


def unbalanced(history: History) -> Iterator[str]:
    balances = Counter[str]()
    for event in history.events:
        if isinstance(event, PaymentBooked):
            balances[event.key] += event.amount
        elif isinstance(event, TransferEnded) and balances[event.key] != 1:
            yield f"{event.key} has shipped with {balances[event.key]} payments"


CHECKERS = (
    Checker("O4", "a retry runs no finished step again", paid_twice),
    Checker("O5", "no order ships unpaid or paid twice, after retries and restarts", unbalanced),
)
