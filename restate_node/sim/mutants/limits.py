"""Deliberate bugs in flow control."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from restate_node.protocol.partition.flow.scheduler import Scheduler
from restate_node.protocol.partition.flow.token_bucket import TokenBucket
from restate_node.protocol.partition.flow.tree import Counter, Row
from restate_node.runtime.simulated.substitution import Substitution
from restate_node.sim.mutant import Mutant
from restate_node.types.rules import Limits

Take = Callable[[TokenBucket, int], TokenBucket]
FirstOf = Callable[[Scheduler, Row], Row]


def _is_over(counter: Counter, limits: Limits) -> bool:
    return limits.concurrency is not None and counter.running > limits.concurrency


def _from_the_past(inner: Take) -> Take:
    return lambda bucket, _: inner(bucket, 0)


def _last_of(inner: FirstOf) -> FirstOf:
    return lambda scheduler, parent: inner(scheduler, Row(parent.key, first=parent.last))


LIMIT_MUTANTS: Final = (
    Mutant(
        "one-slot-too-many",
        "a counter is full only when it is above its limit (F1)",
        (Substitution(Counter, "is_full", lambda _: _is_over),),
    ),
    Mutant(
        "tokens-pile-up",
        "an idle bucket collects tokens beyond its burst (F2)",
        (Substitution(TokenBucket, "take", _from_the_past),),
    ),
    Mutant(
        "last-come-first-served",
        "a free slot goes to the end of the line (F3)",
        (Substitution(Scheduler, "_first_of", _last_of),),
    ),
)
