"""F5: beside a stop, the call of another caller never waits for a free key or slot.

A *bystander* is such a call. The checker judges it after each record of its partition, so faults
and slow logs make no difference. A bystander of a slot has a limit key of its own. A bystander of a
key shares the inbox, so it may wait behind a call that the stop has not reached yet.

A rate in any scope of the partition makes the scheduler defer its starts by one record. That is no
wait for a stop.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, takewhile

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.batches import BystanderSent, CallPostponed, FanOutStarted
from restate_node.sim.history.events import History
from restate_node.sim.history.flow import RuleApplied, StartsDeferred
from restate_node.sim.history.invocations import StageReached

_Step = StageReached | CallPostponed


def find(history: History) -> Iterator[str]:
    rules = {event.caller: event.rule for event in history.of(FanOutStarted)}
    bystanders = {event.invocation: event for event in history.of(BystanderSent)}
    ruled_since = {rule.pattern: rule.at for rule in reversed(list(history.of(RuleApplied)))}
    contests: dict[str, dict[tuple[int, str, str], _Step]] = {}
    """The steps of all calls that compete for one slot, or for the key of one fan-out."""
    for event in history.events:
        if isinstance(event, _Step):
            bystander = bystanders.get(event.invocation)
            caller = bystander.beside if bystander else event.caller
            if caller in rules:  # Each replica reports the step, and the first one counts.
                what = event.stage if isinstance(event, StageReached) else ""
                steps = contests.setdefault(rules[caller] or caller, {})
                steps.setdefault((event.lsn, event.invocation, what), event)
    deferrals = {
        (one.partition, one.lsn, one.is_deferred): one for one in history.of(StartsDeferred)
    }
    for name, steps in contests.items():
        is_key, partition = name in rules, next(iter(steps.values())).partition
        own = [one for one in deferrals.values() if one.partition == partition and not is_key]
        in_order = sorted([*steps.values(), *own], key=lambda step: step.lsn)
        # Until its own rule arrives, a rate for all scopes may hold the calls back.
        since = 0.0 if is_key else ruled_since.get(name, float("inf"))
        judged = {one.invocation for one in bystanders.values() if one.at > since}
        yield from _needless_waits(in_order, judged, is_key=is_key)


def _needless_waits(
    steps: list[_Step | StartsDeferred], bystanders: set[str], *, is_key: bool
) -> Iterator[str]:
    running, postponed = set[str](), set[str]()
    waiting: dict[str, None] = {}
    is_deferred = False
    for lsn, of_record in groupby(steps, key=lambda step: step.lsn):
        for step in of_record:
            if isinstance(step, StartsDeferred):
                is_deferred = step.is_deferred
                continue
            call = step.invocation
            if isinstance(step, CallPostponed):
                postponed.add(call)
                continue
            (running.add if step.stage == "INVOKED" else running.discard)(call)
            if step.stage == "INBOXED":
                waiting[call] = None
            else:
                waiting.pop(call, None)
        for call in () if running or is_deferred else sorted(bystanders & waiting.keys()):
            ahead = takewhile(call.__ne__, waiting)
            if not is_key or all(one in postponed for one in ahead):
                yield f"{call} waits after LSN {lsn}, although no call has its key or slot"
                return


CHECKER = Checker("F5", "a bulk kill or cancellation keeps no free key or slot from others", find)
