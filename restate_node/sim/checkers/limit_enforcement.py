"""F1 to F4: an invocation starts only within its limits, and not before one that waited longer."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.flow import QueueStateChanged, RuleApplied, Standing

Path = tuple[str, ...]
INACTIVITY_S = 0.3
"""The shortest inactivity timeout of a simulated service."""


def find_too_many(history: History) -> Iterator[str]:
    running: dict[Path, set[str]] = defaultdict(set)
    for event, level, rule in _by_level(history):
        if event.standing != "runs":
            running[level].discard(event.invocation)
            continue
        running[level].add(event.invocation)
        if rule and rule.concurrency and len(running[level]) > rule.concurrency:
            yield f"{_start(event, level)}: {len(running[level])} run, {rule.concurrency} may"


def find_too_many_open(history: History) -> Iterator[str]:
    """Count the handlers that are open at their service: one that only waits is open, too, until
    its inactivity timeout. No simulated handler calls into its own scope.
    """
    since: dict[Path, dict[str, float]] = defaultdict(dict)
    waiting_until: dict[Path, dict[str, float]] = defaultdict(dict)
    for event, level, rule in _by_level(history):
        began = since[level].pop(event.invocation, None)
        waiting_until[level].pop(event.invocation, None)
        if event.standing == "is suspended" and began is not None:
            waiting_until[level][event.invocation] = began + INACTIVITY_S
        elif event.standing == "runs":
            since[level][event.invocation] = event.at
            count = len(since[level]) + sum(at > event.at for at in waiting_until[level].values())
            if rule and rule.concurrency and len(since[level]) <= rule.concurrency < count:
                yield f"{_start(event, level)}: {count} are open, {rule.concurrency} may be"


def find_too_fast(history: History) -> Iterator[str]:
    """Find invocations that started faster than a rate limit allows.

    The count begins anew whenever any rule of the partition changes.
    """
    starts: dict[tuple[Path, float], list[int]] = defaultdict(list)
    changes = list(history.of(RuleApplied))
    for event, level, rule in _by_level(history):
        if event.standing != "runs" or rule is None or rule.per_second is None:
            continue
        since = max(c.at for c in changes if c.partition == event.partition and c.at <= event.at)
        if since == event.at:
            continue
        times = starts[level, since]
        times.append(event.record_ms)
        recent = sum(0 <= event.record_ms - at_ms < 1000 for at_ms in times)
        if recent > (allowed := rule.per_second + rule.burst - 1):
            yield f"{_start(event, level)}: {recent} within a second, {allowed} may"


def find_overtaking(history: History) -> Iterator[str]:
    """Find calls that started before an earlier one.

    All calls in scopes go to one service, so each path has one queue. Calls that return from a
    suspension or a pause come first. But after a further attempt, it is the turn of a new call.
    """
    lines: dict[Path, dict[str, Standing]] = defaultdict(dict)
    backing_off = set[str]()
    for event in history.of(QueueStateChanged):
        line = lines[event.path]
        is_retry = event.standing == "runs" and event.invocation in backing_off
        if is_retry and (new := next((call for call in line if line[call] == "waits"), None)):
            line[new] = "returns"
            line = lines[event.path] = {new: line[new], **line}
        (backing_off.add if event.standing == "backs off" else backing_off.discard)(
            event.invocation
        )
        if event.standing == "runs" and event.invocation in line:
            first = next((call for call in line if line[call] == "returns"), next(iter(line)))
            if first != event.invocation:
                yield f"{_start(event, event.path)}, but {first} had waited longer"
        line.pop(event.invocation, None)
        if event.standing in ("waits", "returns"):
            line[event.invocation] = event.standing


def _by_level(history: History) -> Iterator[tuple[QueueStateChanged, Path, RuleApplied | None]]:
    """Yield each queue change for each level of its path, with the rule in force at that time."""
    rules: dict[int, dict[str, RuleApplied]] = defaultdict(dict)
    for event in history.events:
        if isinstance(event, RuleApplied):
            rules[event.partition][event.pattern] = event
        elif isinstance(event, QueueStateChanged):
            for depth in range(1, len(event.path) + 1):
                level = event.path[:depth]
                yield event, level, _most_specific(rules[event.partition].values(), level)


def _most_specific(rules: Iterable[RuleApplied], level: Path) -> RuleApplied | None:
    of_depth = [rule for rule in rules if rule.exists and rule.pattern.count("/") == len(level) - 1]
    fitting = [rule for rule in of_depth if fnmatchcase("/".join(level), rule.pattern)]
    return max(fitting, key=lambda rule: [p != "*" for p in rule.pattern.split("/")], default=None)


def _start(event: QueueStateChanged, level: Path) -> str:
    return f"{event.invocation} started in {'/'.join(level)} at {event.at:.3f}s"


CHECKERS = (
    Checker("F1", "no invocation starts above a concurrency limit", find_too_many),
    Checker("F2", "no window has more starts than a rate limit allows", find_too_fast),
    Checker(
        "F3", "the invocations of a queue start in the order of their arrival", find_overtaking
    ),
    Checker("F4", "a handler that waits stays within its concurrency limit", find_too_many_open),
)
