"""Limits and queues in the state machine of a partition."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.effects import RunInvocation
from restate_node.protocol.partition.flow.scheduler import STEPS_MAX, queue_of
from restate_node.protocol.partition.flow.wait_reasons import waits_for
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import Invocation, RawInvocationId, id_text, raw_id
from restate_node.types.execution.progress import BackingOff, Completed, Paused
from restate_node.types.execution.rules import Limits, Rate
from restate_node.types.execution.targets import Target
from restate_node.types.messages.invocations import ControlAction
from restate_node.types.partition_keys import partition_key_of_scope
from tests.protocol.partition.ledger import DAY_MS, KEPT, Ledger, Rows, exclusive, service

KEY = partition_key_of_scope("s")


class Scope(Ledger):
    """A partition with calls in the scope `s`."""

    def rule(self, pattern: str, concurrency: int | None = None, rate: Rate | None = None) -> None:
        self.write(KEY, wal.ChangeRules(((pattern, Limits(concurrency, rate)),)))

    def add(
        self, limit_key: str | None = None, target: Target | None = None, at_ms: int | None = None
    ) -> RawInvocationId:
        self.made += 1
        identity, scoped = raw_id(KEY, self.made), replace(target or service(), scope="s")
        call = Invocation(identity, scoped, b"", start_at_ms=at_ms, retention=KEPT)
        self.write(KEY, wal.Invoke(replace(call, limit_key=limit_key)))
        return identity

    def order(self, control: ControlAction, invocation: RawInvocationId) -> None:
        self.write(KEY, wal.ApplyControl(b"", invocation, control))

    def wait(self, ms: int = 0) -> None:
        self.now_ms += ms
        while self.fire_due():
            pass

    def why(self, invocation: RawInvocationId) -> str | None:
        return waits_for(self.rows, invocation, self.record(invocation))

    @property
    def started(self) -> list[RawInvocationId]:
        return [effect.invocation for effect in self.of(RunInvocation)]

    @property
    def flow_rows(self) -> set[bytes]:
        return {key[:2] for key in self.rows.rows if key.startswith(b"q")}


def test_a_call_without_a_scope_has_no_queue() -> None:
    """Goal: ordinary calls write nothing that release 0.1.0 does not know."""
    scope = Scope()
    scope.finish(scope.call(exclusive()))
    assert not scope.flow_rows


def test_limit_keys_take_turns() -> None:
    """Goal: a long queue does not starve a short one, and each keeps its order."""
    scope = Scope()
    scope.rule("s", 1)
    calls = [scope.add(key) for key in "aaaabb"]
    for _ in calls:
        scope.finish(scope.started[-1])
    assert [calls.index(call) for call in scope.started] == [0, 1, 4, 2, 5, 3]


def test_calls_that_have_begun_continue_first() -> None:
    """Goal: a long queue does not hold up older calls. Only a failed one goes to its end."""
    scope = Scope()
    scope.rule("s", 1)
    a, b, killed, c, failed, running, new = (scope.add() for _ in range(7))
    for call in (a, b, killed, c):
        scope.order(ControlAction.PAUSE, call)
    scope.report(failed, end=BackingOff(scope.now_ms + 5000, 1, 1))
    for call in (a, b, killed):
        scope.order(ControlAction.RESUME, call)
    scope.wait(5000)
    for place, call in enumerate((a, b, killed, new, failed)):
        assert scope.why(call) == f"limit `s`: 1 of 1 run, {place} before it"
    scope.order(ControlAction.KILL, killed)
    scope.order(ControlAction.RESUME, c)
    for call in (running, a, b, c, new, failed):
        assert scope.started[-1] == call
        scope.finish(call)


def test_further_attempts_and_new_calls_take_turns() -> None:
    """Goal: a failed attempt does not wait behind the backlog, and failing calls starve nobody."""
    scope = Scope()
    scope.rows.write([tables.write_format(scope.partition.id, Format.FOURTEENTH)])
    scope.rule("s", 1)
    a, b, c, running, *new = (scope.add() for _ in range(8))
    for call in (a, b, c):
        scope.report(call, end=BackingOff(scope.now_ms + 5000, 1, 1))
    scope.wait(5000)
    scope.finish(running)
    for place, call in enumerate((new[0], b, c, *new[1:])):
        assert scope.why(call) == f"limit `s`: 1 of 1 run, {place} before it"
    for call in (a, new[0], b, new[1]):
        assert scope.started[-1] == call
        scope.finish(call)
    for call in new[2:]:  # Even a call that fails at once leaves each second start to the others.
        scope.report(c, end=BackingOff(scope.now_ms, 1, 1))
        scope.wait()
        assert scope.started[-2:] == [c, call]
        scope.finish(call)


def test_reasons() -> None:
    """Goal: each waiting invocation names its obstacle and its place."""
    scope = Scope()
    scope.rule("s/*", 1)
    holder, locked_out = scope.add("a", exclusive()), scope.add("b", exclusive())
    calls = [scope.add("a") for _ in range(5)]
    assert scope.why(holder) is None
    assert scope.why(locked_out) == f"object `Counter/k`: {id_text(holder)} holds it"
    assert scope.why(calls[2]) == "limit `s/a`: 1 of 1 run, 2 before it"
    scope.order(ControlAction.KILL, calls[1])
    assert scope.why(calls[2]) == "limit `s/a`: 1 of 1 run, at most 2 before it"
    assert scope.why(calls[4]) == "limit `s/a`: 1 of 1 run, 3 before it"


def test_a_paused_queue_starts_nothing() -> None:
    """Goal: a pause also holds later calls, and only those of its queue."""
    scope = Scope()
    first = scope.add("a")
    queue = queue_of(first, scope.record(first).target, "a").id
    scope.write(KEY, wal.PauseQueue(queue, True))
    held, other = scope.add("a"), scope.add("b")
    scope.write(KEY, wal.PauseQueue(queue, False))
    assert scope.started == [first, other, held]


@pytest.mark.parametrize("keys", [1, 50])
def test_a_raised_limit_continues_in_steps(keys: int) -> None:
    """Goal: the work of a record is bounded, and no timer comes twice: leaders would skip it."""
    scope = Scope()
    scope.rule("s/*", 1)
    calls = [scope.add(str(number % keys)) for number in range(150)]
    scope.rule("s/*", 1000)
    fired: list[bytes] = []
    while timers := scope.timers():
        fired.append(timers[0].key)
        effects = scope.write(KEY, wal.FireTimer(fired[-1]))
        assert sum(isinstance(effect, RunInvocation) for effect in effects) <= STEPS_MAX
    assert sorted(scope.started) == calls
    assert len(set(fired)) == len(fired)


@dataclass
class CountedRows(Rows):
    reads: int = 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return super().get(key)


def test_the_cost_does_not_depend_on_what_waits() -> None:
    """Goal: to add a call and to free a slot take constant work. How: count reads."""

    def reads(waiting: int) -> int:
        scope = Scope(rows=(rows := CountedRows()))
        scope.rule("s", 1)
        calls = [scope.add(str(number // 5)) for number in range(waiting)]
        rows.reads = 0
        scope.add("0")
        scope.finish(calls[0])
        return rows.reads

    assert reads(25) == reads(500)


def test_delayed_records_do_not_spend_old_tokens() -> None:
    """Goal: calls that were held up for a minute and arrive together still start one by one."""
    scope = Scope()
    scope.rule("s", rate=Rate(1, "second"))
    for _ in range(6):
        scope.now_ms += 10_000
        scope.add()
    scope.wait()
    assert len(scope.started) == 1


def test_a_changed_rate_acts_at_once() -> None:
    """Goal: a call does not wait out the old rule, and a change gives no extra token."""
    scope = Scope()
    scope.rule("s", rate=Rate(1, "hour"))
    first, second = scope.add(), scope.add()
    scope.wait()
    scope.rule("s", rate=Rate(1, "second"))
    scope.wait()
    assert scope.why(second) == "rate limit `s`: 1 per second, 0 before it"
    scope.wait(1000)
    assert scope.started == [first, second]


LEVELS = {None: ["s"], "a": ["s", "s/a"], "a/x": ["s", "s/a", "s/a/x"], "b": ["s", "s/b"]}


@pytest.mark.slow_after(4)
@pytest.mark.medium
@pytest.mark.parametrize("seed", range(12))
def test_random_histories(seed: int) -> None:
    """Goal: none starts above a limit, none waits without need, and no row is left in the end.
    How: random steps, compared with counts of the stages. Odd seeds have rates, too.
    """
    rng, scope, limits = Random(seed), Scope(), dict[str, int]()
    calls: list[RawInvocationId] = []
    for _ in range(200):
        before = len(scope.started)
        if rng.random() < 0.1:
            level = rng.choice(["s", "s/a", "s/a/x", "s/b"])
            limits[level] = rng.randint(1, 4)
            scope.rule(level, limits[level], rng.choice([None, Rate(2, "second")][: seed % 2 + 1]))
        else:
            act(scope, rng, calls)
        scope.wait(100)
        calls = [call for call in calls if scope.stage(call) is not Stage.COMPLETED]
        levels = {call: LEVELS[scope.record(call).limit_key] for call in calls}
        used = Counter(at for c in calls if scope.stage(c) is Stage.INVOKED for at in levels[c])
        for call in calls:
            room = min(limits.get(at, 999) - used[at] for at in levels[call])
            why = scope.why(call) or ""
            assert room >= 0 or call not in scope.started[before:]
            assert room <= 0 or not why.startswith(("limit", "its turn"))
    for call in calls:
        scope.order(ControlAction.KILL, call)
    scope.wait(2 * DAY_MS)
    assert scope.flow_rows == {b"qr", b"qt"}
    assert not scope.timers()


def act(scope: Scope, rng: Random, calls: list[RawInvocationId]) -> None:
    running = [call for call in calls if scope.stage(call) is Stage.INVOKED]
    dice, later_ms = rng.random(), scope.now_ms + 700
    if dice < 0.4 or not calls:
        target, at_ms = rng.choice([service(), exclusive()]), rng.choice([None, None, later_ms])
        calls.append(scope.add(rng.choice(list(LEVELS)), target, at_ms))
    elif dice < 0.7 and running:
        ends = [Completed(), Completed(), Paused(), BackingOff(later_ms, 1, 1)]
        scope.report(rng.choice(running), end=rng.choice(ends))
    else:
        controls = [
            ControlAction.KILL,
            ControlAction.CANCEL,
            ControlAction.PAUSE,
            ControlAction.RESUME,
        ]
        scope.order(rng.choice(controls), rng.choice(calls))
