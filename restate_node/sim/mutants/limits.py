"""Deliberate bugs in flow control."""

from __future__ import annotations

from typing import Any

from restate_node.protocol.partition.flow.scheduler import Scheduler
from restate_node.protocol.partition.flow.token_bucket import TokenBucket
from restate_node.protocol.partition.flow.tree import Counter, TreeNode
from restate_node.roles.worker.invoker.attempt import Attempt
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.execution.rules import Limits


@mutant(Counter, "is_full")
def one_slot_too_many(_: Original, counter: Counter, limits: Limits) -> bool:
    """A counter is full only when it is above its limit (F1)."""
    return limits.concurrency is not None and counter.running > limits.concurrency


@mutant(Attempt, "_note_replayed_calls")
def waiting_frees_slot(_: Original, attempt: Any, __: object) -> None:
    """Each handler that waits gives its slot up, as if it had called into its own scope (F4)."""
    attempt.offer_slots(attempt._level)


@mutant(TokenBucket, "take")
def tokens_pile_up(inner: Original, bucket: TokenBucket, _: int) -> TokenBucket:
    """An idle bucket collects tokens beyond its burst (F2)."""
    return inner(bucket, 0)


@mutant(Scheduler, "_first_of")
def last_come_first_served(inner: Original, scheduler: Scheduler, parent: TreeNode) -> TreeNode:
    """A free slot goes to the end of the line (F3)."""
    return inner(scheduler, TreeNode(parent.key, first=parent.last))
