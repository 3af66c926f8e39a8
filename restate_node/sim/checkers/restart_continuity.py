"""P16: a restarted workflow has the steps, state and promises of the former one. Only one request
gets each new key, and a key that is called taken has a workflow.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.failures import OrderRan, RestartResult
from restate_node.sim.history.invocations import InvocationsSettled


def find(history: History) -> Iterator[str]:
    numbers: dict[str, str] = {}
    for order in history.of(OrderRan):
        numbers.setdefault(order.key, order.number)
        if order.former_key is None:
            continue
        former = numbers.get(order.former_key)
        if {order.number, order.state, order.promise} != {former}:
            yield (
                f"{order.key} continues {order.former_key}, which had {former}, with the step "
                f"{order.number}, the state {order.state} and the promise {order.promise}"
            )
    answers = Counter((answer.key, answer.status) for answer in history.of(RestartResult))
    is_settled = history.last(InvocationsSettled) is not None
    for (key, status), count in answers.items():
        if status == "DONE" and count > 1:
            yield f"{count} requests got the key {key}"
        if status in ("DONE", "KEY_TAKEN") and is_settled and key not in numbers:
            yield f"the restart as {key} was answered with {status.lower()}, but {key} never ran"


CHECKER = Checker("P16", "a restarted workflow keeps its steps, state and promises", find)
