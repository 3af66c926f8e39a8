"""A stop holds back only its own calls: those of other callers get its keys and slots at once."""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.commands.reservations import PERIOD_MS, RENEWALS_MAX
from restate_node.protocol.partition.invocations.inboxes import SKIPPED_MAX
from restate_node.protocol.partition.invocations.open_calls import (
    POSTPONED_MS_MIN,
    SENT_AT_ONCE_MAX,
)
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import queue_table, tables
from restate_node.protocol.partition.rows.reservation_table import RESERVATION
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.batches import BULK_STOPS
from restate_node.types.execution.invocations import (
    CANCELLED,
    Caller,
    Invocation,
    NestedCaller,
    RawInvocationId,
    id_text,
    raw_id,
)
from restate_node.types.execution.journal import CANCEL_SIGNAL, AwaitPoint
from restate_node.types.execution.progress import (
    BackingOff,
    Completed,
    Postponed,
    ProposedEntry,
    Suspended,
)
from restate_node.types.execution.retries import RetryPlan
from restate_node.types.messages.invocations import ControlAction
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.wire.pb import service_protocol_pb2 as pb
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.test_batched_operations import CANCELLATION
from tests.protocol.partition.test_flow_control import KEY, Scope
from tests.protocol.partition.test_reservations import CANCEL, KILL, partition

ANN, BOB = raw_id(1, 1), raw_id(1, 2)
OF_ANN, BULK = 1 << 63 | 5, BULK_STOPS.start
"""The numbers of two stops: that of the caller ANN, and a batch of several invocations."""
BELOW_BULK = 1 << 63 | BULK
"""The number with which the callers of that batch stop their calls."""
KINDS = ["key", "slot", "both"]
RESERVED = "it is reserved until a cancellation or kill has reached all its calls"


class Contest:
    """Calls of several callers that compete for one key, one slot, or both."""

    def __init__(self, kind: str, written: Format = Format.FOURTEENTH) -> None:
        self.scope = partition(written)
        self.target = sdk.service() if kind == "slot" else sdk.exclusive()
        self.key = partition_key_of_key("k") if kind == "key" else KEY
        if kind != "key":
            self.target = replace(self.target, scope="s")
            self.scope.rule("s", concurrency=1)

    def call(
        self,
        caller: RawInvocationId | None,
        *,
        awaits: bool = True,
        below: RawInvocationId | None = None,
        limit_key: str | None = None,
        handler: str = "order",
    ) -> RawInvocationId:
        self.scope.made += 1
        fields = caller, sdk.service(handler), 1 if awaits else None, 0
        made = caller and (NestedCaller(*fields, below) if awaits and below else Caller(*fields))
        identity = raw_id(self.key, self.scope.made)
        call = Invocation(identity, self.target, b"", caller=made, retention=sdk.KEPT)
        self.scope.write(self.key, wal.Invoke(replace(call, limit_key=limit_key)))
        return identity

    def postpone(self, *calls: RawInvocationId, after_ms: int = POSTPONED_MS_MIN) -> None:
        for call in calls:
            caller = self.scope.record(call).caller.invocation
            self.scope.write(self.key, wal.PostponeCall(call, caller, after_ms))

    def kill(self, call: RawInvocationId, stop: int = OF_ANN) -> None:
        self.scope.write(self.key, wal.KillCall(call, stop))

    def run_all(self) -> None:
        while running := [one for one in self.scope.started if self.runs(one)]:
            self.scope.finish(running[0])

    def runs(self, call: RawInvocationId) -> bool:
        return (record := self.scope.find(call)) is not None and record.stage is Stage.INVOKED

    @property
    def leftovers(self) -> list[bytes]:
        kinds = RESERVATION, queue_table.LINE, queue_table.LOCK, queue_table.INBOX, b"qc"
        return [key for key in self.scope.rows.rows if key.startswith(kinds)]


def periods(scope: Scope, count: int = 3) -> None:
    for _ in range(count):
        scope.wait(PERIOD_MS)


@pytest.mark.parametrize("kind", KINDS)
def test_a_postponed_call_holds_up_nobody(kind: str) -> None:
    """Goal: others run at once, and the postponed calls later. How: their caller never cancels."""
    contest = Contest(kind)
    holder, *own, behind = (contest.call(caller) for caller in (None, ANN, ANN, ANN, BOB))
    contest.postpone(*own)
    contest.run_all()
    later = contest.call(None)
    contest.run_all()
    assert contest.scope.started == [holder, behind, later]
    assert contest.scope.why(own[0]) == (
        f"the end of its postponement: its caller {id_text(ANN)} is being cancelled or killed"
    )
    contest.scope.wait(POSTPONED_MS_MIN)
    contest.run_all()
    assert (contest.scope.started[3:], contest.leftovers) == (own, [])


@pytest.mark.parametrize("kind", ["key", "both"])
@pytest.mark.parametrize("end", ["time", "caller", "kill"])
def test_the_calls_of_one_caller_keep_their_order(kind: str, end: str) -> None:
    """Goal: neither a send nor a compensation overtakes a postponed call of the same object."""
    contest = Contest(kind)
    holder, sent, postponed, sent_later = (
        contest.call(caller, awaits=awaits)
        for caller, awaits in ((None, True), (ANN, False), (ANN, True), (ANN, False))
    )
    contest.postpone(postponed)
    contest.run_all()
    undo = contest.call(ANN)
    assert contest.scope.started == [holder, sent]
    assert contest.scope.why(undo) == (
        f"object `Counter/k`: its caller's earlier call {id_text(postponed)} was postponed, "
        "and goes first"
    )
    if end == "time":
        contest.scope.wait(POSTPONED_MS_MIN)
    elif end == "caller":
        contest.postpone(postponed, after_ms=0)
    else:
        contest.kill(postponed)
    contest.run_all()
    expected = [sent_later, undo] if end == "kill" else [postponed, sent_later, undo]
    assert (contest.scope.started[2:], contest.leftovers) == (expected, [])


def test_the_calls_behind_a_postponed_one_keep_their_places() -> None:
    """Goal: they do not wait for the object's backlog again, one after the other."""
    contest = Contest("key")
    holder, postponed = contest.call(None), contest.call(ANN)
    sent = [contest.call(ANN, awaits=False) for _ in range(2)]
    others = [contest.call(None) for _ in range(2)]
    contest.postpone(postponed)
    contest.scope.finish(holder)
    contest.kill(postponed)
    contest.run_all()
    assert contest.scope.started == [holder, others[0], *sent, others[1]]


def test_a_retry_waits_for_the_postponed_call_of_its_caller() -> None:
    """Goal: also if the key is free, it joins the line like any other call."""
    contest = Contest("key")
    failed, postponed = contest.call(ANN), contest.call(ANN)
    contest.postpone(postponed)
    contest.scope.report(failed, sdk.failure(500, "no"), end=Completed())
    record = contest.scope.record(failed)
    plan = RetryPlan(record.random_seed, record.completed_at_ms, 2, 1, (), {}, (), False, None)
    contest.scope.write(KEY, wal.Retry(b"", failed, ControlAction.RETRY, plan=plan))
    assert contest.scope.stage(failed) is Stage.INBOXED
    contest.kill(postponed)
    assert contest.runs(failed)


def test_a_postponed_call_that_waits_for_a_slot_frees_its_key() -> None:
    """Goal: an object of a scope is not blocked by the limit of a stopped tenant."""
    contest = Contest("both")
    contest.scope.rule("s", concurrency=9)
    contest.scope.rule("s/*", concurrency=1)
    contest.scope.add("ann")
    own, other = contest.call(ANN, limit_key="ann"), contest.call(BOB, limit_key="bob")
    contest.postpone(own)
    assert contest.runs(other)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("meanwhile", ["nothing", "cancellation", "end"])
def test_a_call_that_waits_for_a_worker_gives_way(kind: str, meanwhile: str) -> None:
    """Goal: its leader's report frees key and slot, whatever has come before that report."""
    contest = Contest(kind)
    own, other = contest.call(ANN), contest.call(BOB)
    contest.postpone(own)
    if meanwhile == "cancellation":
        contest.scope.write(contest.key, wal.CancelCall(own, CANCELLATION, OF_ANN))
    elif meanwhile == "end":
        contest.postpone(own, after_ms=0)
    contest.scope.report(own, end=Postponed())
    assert contest.scope.started == [own, own if meanwhile == "end" else other]
    assert contest.scope.outcome(own) == (CANCELLED if meanwhile == "cancellation" else None)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("stop", "caller", "more", "is_held"),
    [
        (OF_ANN, ANN, {}, True),
        (OF_ANN, BOB, {"below": ANN}, True),
        (OF_ANN, BOB, {}, False),
        (OF_ANN, ANN, {"awaits": False}, False),
        (OF_ANN, None, {}, False),
        (BULK, BOB, {}, True),
        (BULK, BOB, {"handler": "other"}, False),
        (BULK, BOB, {"limit_key": "bob"}, False),
        (BULK, None, {}, False),
        (BELOW_BULK, BOB, {"limit_key": "bob"}, True),
        (BELOW_BULK, BOB, {"handler": "other"}, True),
        (BELOW_BULK, BOB, {"awaits": False}, False),
        (BELOW_BULK, None, {}, False),
    ],
)
def test_whom_a_reservation_holds_back(kind: str, stop: int, caller, more, is_held: bool) -> None:
    """Goal: the table of `reservations`. How: a kill overtakes the next postponement."""
    contest = Contest(kind)
    holder, following = contest.call(ANN), contest.call(caller, **more)
    contest.kill(holder, stop)
    assert contest.runs(following) is not is_held
    assert not is_held or RESERVED in contest.scope.why(following)
    periods(contest.scope)
    assert contest.runs(following)
    contest.run_all()
    assert not contest.leftovers


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("how", ["postponed", "killed"])
def test_a_bystander_runs_when_the_calls_before_it_are_reached(kind: str, how: str) -> None:
    """Goal: it does not wait for the end of the reservation."""
    contest = Contest(kind)
    holder, own, other = (contest.call(caller) for caller in (ANN, ANN, BOB))
    contest.kill(holder)
    (contest.postpone if how == "postponed" else contest.kill)(own)
    assert contest.scope.started == [holder, other]


def test_other_tenants_get_the_slots_of_a_reservation() -> None:
    """Goal: also while the stop goes on. How: single requests for the calls of one limit key."""
    contest = Contest("slot")
    holder, *own = (contest.call(None, limit_key="ann") for _ in range(4))
    contest.scope.order(KILL, holder)
    for call in own:
        other = contest.call(None, limit_key="bob")
        assert contest.runs(other)
        contest.scope.finish(other)
        contest.scope.order(KILL, call)
    assert not set(own) & set(contest.scope.started)


def test_a_reservation_leaves_the_slots_of_other_limit_keys_alone() -> None:
    """Goal: tenants that share no limit do not notice a stop. How: even its widest reservation."""
    contest = Contest("slot")
    contest.scope.rule("s")
    contest.scope.rule("s/*", concurrency=1)
    holder, own = (contest.call(ANN, limit_key="ann") for _ in range(2))
    contest.kill(holder, BELOW_BULK)
    assert (contest.runs(own), contest.runs(contest.call(BOB, limit_key="bob"))) == (False, True)


@pytest.mark.parametrize("holder", ["its callee", "another call"])
def test_a_cancelled_caller_shares_the_slot_of_its_callee(holder: str) -> None:
    """Goal: it need not wait for the call that it must cancel, but for any other call."""
    scope = Contest("slot").scope
    caller, callee = scope.add(), raw_id(KEY, 1000)
    first = scope.add() if holder == "another call" else callee
    scope.report(caller, scoped_call(callee, 1))
    scope.report(caller, end=Suspended(AwaitPoint((2,), (CANCEL_SIGNAL,))))
    later = scope.add()
    scope.order(CANCEL, caller)
    assert scope.started[1:] == ([callee, caller] if first == callee else [first])
    scope.finish(first)
    assert later not in scope.started


def test_a_cancelled_caller_shares_that_slot_after_a_failed_attempt() -> None:
    """Goal: its callee does not run to its end meanwhile."""
    scope = Contest("slot").scope
    caller, callee = scope.add(), raw_id(KEY, 1000)
    scope.report(caller, scoped_call(callee, 1))
    scope.report(caller, end=Suspended(AwaitPoint((2,), (CANCEL_SIGNAL,))))
    scope.order(CANCEL, caller)
    scope.report(caller, end=BackingOff(scope.now_ms, 1, 1))
    scope.fire_due()
    assert scope.started == [caller, callee, caller, caller]


def test_a_reservation_keeps_only_the_freed_slots() -> None:
    """Goal: a stop button does not stall a queue. How: the other holder ends by itself."""
    contest = Contest("slot")
    contest.scope.rule("s", concurrency=2)
    stopped, other, following, last = (contest.call(None) for _ in range(4))
    contest.scope.order(KILL, stopped)
    contest.scope.finish(other)
    assert (contest.runs(following), contest.runs(last)) == (True, False)


@pytest.mark.parametrize("kind", KINDS)
def test_a_batch_of_one_reserves_nothing(kind: str) -> None:
    """Goal: it has no further call that could begin."""
    contest = Contest(kind)
    holder, following = contest.call(None), contest.call(None)
    contest.scope.write(KEY, wal.ApplyBatchControl(wal.ApplyControlAs(b"", holder, KILL), 5))
    assert contest.runs(following)


@pytest.mark.parametrize("stop", [None, 5, BULK])
def test_the_slot_of_a_killed_caller_is_kept_from_its_calls(stop: int | None) -> None:
    """Goal: none begins while its postponement is in the outbox. How: each kind of request."""
    scope = Contest("slot").scope
    caller = scope.add()
    callees = [raw_id(KEY, 1000 + number) for number in range(SENT_AT_ONCE_MAX + 1)]
    scope.report(caller, *(scoped_call(one, 2 * at + 1) for at, one in enumerate(callees)))
    request = wal.ApplyControlAs(b"", caller, KILL)
    scope.write(KEY, request if stop is None else wal.ApplyBatchControl(request, stop))
    assert scope.started == [caller]
    assert scope.stage(scope.add("other")) is Stage.INVOKED


def scoped_call(callee: RawInvocationId, completion: int) -> ProposedEntry:
    unscoped = sdk.call(sdk.service(), callee, completion, completion + 1)
    scope = pb.CallCommandMessage(scope="s").SerializeToString()
    return replace(unscoped, payload=unscoped.payload + scope)


def test_a_cancelled_call_gets_a_reserved_slot() -> None:
    """Goal: it can undo its work, and the calls behind it do not wait for the reservation."""
    contest = Contest("slot")
    paused = contest.call(ANN)
    contest.scope.report(paused, sdk.sleep(0, 1), end=Suspended(AwaitPoint((1,))))
    holder = contest.call(ANN)
    contest.scope.wait()
    contest.kill(holder)
    assert not contest.runs(paused)
    contest.scope.order(CANCEL, paused)
    assert contest.runs(paused)


def test_postponements_prolong_a_reservation_for_a_limited_time() -> None:
    """Goal: a slow stop starts nothing, but a stream of stops cannot block a key for ever."""
    contest = Contest("key")
    holder, following, *own = (contest.call(ANN) for _ in range(RENEWALS_MAX + 3))
    contest.kill(holder)
    for number, call in enumerate(own):
        assert not contest.runs(following), number
        contest.postpone(call)
        contest.scope.wait(PERIOD_MS)
    assert contest.runs(following)


def test_a_long_inbox_is_skipped_in_portions() -> None:
    """Goal: no record grows with the postponed calls, and the bystander waits for no time."""
    contest = Contest("key")
    holder, *own = (contest.call(ANN) for _ in range(2 * SKIPPED_MAX + 2))
    other = contest.call(BOB)
    contest.postpone(*own)
    contest.scope.finish(holder)
    assert sum(key.startswith(queue_table.LINE) for key in contest.leftovers) == SKIPPED_MAX
    contest.scope.wait()
    assert contest.scope.started == [holder, other]


@pytest.mark.parametrize("written", [Format.THIRTEENTH, Format.FOURTEENTH])
def test_nested_calls_know_their_outermost_caller(written: Format) -> None:
    """Goal: only awaited calls pass it on, and only in a format that all replicas know."""
    scope, child, grandchild, sent = partition(written), *(raw_id(7, 100 + n) for n in range(3))
    root = scope.call(sdk.service())
    scope.report(root, sdk.call(sdk.service(), child, 1, 2))
    scope.report(
        child, sdk.call(sdk.service(), grandchild, 1, 2), sdk.call(sdk.service(), sent, 3, None)
    )
    found = [scope.record(one).outermost_caller for one in (root, child, grandchild, sent)]
    assert found == [None, root, root if written is Format.FOURTEENTH else child, None]


@pytest.mark.parametrize("kind", KINDS)
def test_a_reservation_of_format_13_ends_after_the_upgrade(kind: str) -> None:
    """Goal: its keys and slots are not lost."""
    contest = Contest(kind, Format.THIRTEENTH)
    holder, own, other = (contest.call(caller) for caller in (ANN, ANN, BOB))
    contest.postpone(own)
    contest.kill(holder)
    contest.scope.rows.write([tables.write_format(contest.scope.partition.id, Format.FOURTEENTH)])
    periods(contest.scope)
    contest.run_all()
    assert contest.scope.started == [holder, other]
    contest.kill(own)
    assert not contest.leftovers


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(10))
def test_random_stops(kind: str, seed: int) -> None:
    """Goal: no call is lost, a caller's calls of an object keep their order, and no row is left.
    How: calls, stops, ends and waits in a random order, with records from the past.
    """
    rng, contest = Random(seed), Contest(kind)
    scope, callers, has_worked = contest.scope, {}, []

    def is_open(call: RawInvocationId) -> bool:
        return (record := scope.find(call)) is not None and record.stage is not Stage.COMPLETED

    def finish(call: RawInvocationId) -> None:
        if scope.record(call).is_postponed(scope.now_ms):
            scope.report(call, end=Postponed())
        else:
            has_worked.append(call)
            scope.finish(call)

    for _ in range(150):
        waiting, step = [call for call in callers if is_open(call)], rng.randrange(10)
        awaited = [call for call in waiting if scope.record(call).outermost_caller]
        late_ms = rng.choice((0, 0, 0, 70_000))
        scope.now_ms -= late_ms
        if step < 4 or not awaited:
            caller = rng.choice((ANN, BOB, None))
            callers[contest.call(caller, awaits=rng.random() < 0.8)] = caller
        elif step < 6:
            contest.postpone(rng.choice(awaited), after_ms=rng.choice((0, 5000, 60_000)))
        elif step == 6:
            contest.kill(rng.choice(waiting), rng.choice((0, OF_ANN, BULK)))
        elif running := list(filter(contest.runs, waiting)):
            finish(running[0])
        scope.wait(late_ms + rng.choice((0, 0, 400, 3000)))
        assert sum(map(contest.runs, callers)) <= 1
        assert all(scope.why(call) for call in callers if is_open(call) and not contest.runs(call))
    for _ in range(100):
        while running := list(filter(contest.runs, callers)):
            finish(running[0])
        scope.wait(PERIOD_MS)
    assert (list(filter(is_open, callers)), contest.leftovers) == ([], [])
    for caller in (ANN, BOB) if kind != "slot" else ():
        own = [call for call in has_worked if callers[call] == caller]
        assert own == sorted(own)
