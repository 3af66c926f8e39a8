"""O3: no call of a stop gets a key or a slot that this stop has freed.

All calls of a fan-out wait for the same key or the same slot. So when an operator has ended the one
that held it, no call that was waiting may begin. A fault can interrupt a stop for longer than the
partition waits, so the checker judges the first second.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.checkers.control_consistency import BY_FORCE
from restate_node.sim.history.batches import FanOutStarted
from restate_node.sim.history.events import History
from restate_node.sim.history.flow import RuleApplied
from restate_node.sim.history.invocations import StageReached

SECONDS = 0.99


def find(history: History) -> Iterator[str]:
    fan_outs = {event.caller: event for event in history.of(FanOutStarted)}
    steps = defaultdict[str, dict[tuple[int, str, str], StageReached]](dict)
    for event in history.of(StageReached):
        if event.caller in fan_outs:  # Each replica reports the step, and the first one counts.
            steps[event.caller].setdefault((event.lsn, event.invocation, event.stage), event)
    ruled_since = {rule.pattern: rule.at for rule in reversed(list(history.of(RuleApplied)))}
    for caller, found in steps.items():
        in_order, rule = sorted(found.values(), key=lambda one: one.lsn), fan_outs[caller].rule
        first = in_order[0]
        if rule is None or ruled_since.get(rule, first.at) < first.at:
            yield from _starts_in_a_stop(in_order)


def _starts_in_a_stop(steps: list[StageReached]) -> Iterator[str]:
    """Judge the steps of one fan-out's calls, which are all in one log."""
    queued = {one.invocation: one.lsn for one in reversed(steps) if one.stage == "INBOXED"}
    starts = [one for one in steps if one.stage == "INVOKED" and one.run == 1]
    for freed in steps:
        # Its end is the second run of a call that has held its slot since its start.
        if freed.outcome not in BY_FORCE or freed.run != 2:
            continue
        for start in starts:
            has_waited = queued.get(start.invocation, freed.lsn) < freed.lsn <= start.lsn
            logged_s = (start.written_at or 0) - (freed.written_at or 0)
            is_soon = max(start.at - freed.at, logged_s) < SECONDS
            if has_waited and is_soon and start.invocation != freed.invocation:
                yield (
                    f"{start.invocation} began at LSN {start.lsn} of partition {start.partition}, "
                    f"after the stop of its fan-out had ended {freed.invocation} at LSN {freed.lsn}"
                )


CHECKER = Checker("O3", "a bulk kill or cancellation gives its calls no freed key or slot", find)
