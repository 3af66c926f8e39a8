"""Which version is current as workers come and go, and what happens to those of the others."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.invocation.check_scope import scope_of_move
from restate_node.protocol.workers.draining import DrainState, MigrationTarget, why_stranded
from restate_node.protocol.workers.releases import application_named, pin, route, uri_of, use
from restate_node.protocol.workers.rollout import Rollout
from restate_node.protocol.workers.versions import ANY, Availability
from restate_node.types.execution.replays import (
    EXPLICIT_RECOVERY,
    InconclusiveReason,
    Mismatch,
    MismatchCause,
    Verdict,
    not_proven,
)
from restate_node.types.execution.schema import HIDDEN_NAMES_KEY, Handler, InputRules, Schema
from restate_node.types.execution.targets import ServiceType, TargetKind
from tests.protocol.test_schema_registration import EMPTY, deployment, service
from tests.protocol.workers.test_releases import offered
from tests.protocol.workers.test_versions import STATES


def rollout(schema: Schema, reports: dict[float, str]) -> Rollout:
    """`v1+AB` says that v1 has workers for A and B. See `STATES` for the other letters."""
    shop, availability = application_named(schema, "shop"), Availability()
    keys = [(one.uri, name) for one in shop.versions.values() for name in (ANY, *one.services)]
    for now_s, words in reports.items():
        said = {
            (1, (uri_of("shop", word[:2]), name)): STATES[word[2]]
            for word in words.split()
            for name in (ANY, *word[3:])
        }
        availability.observe(keys, said, now_s)
    return Rollout(shop, availability, max(reports), 30)


def with_programs(programs: str) -> Schema:
    schema = EMPTY
    for word in programs.split():
        schema = offered(schema, word[:2], *(service(name, "h") for name in word[3:])).schema
    return schema


@pytest.mark.parametrize(
    ("programs", "reports", "is_abandoned"),
    [
        ("v1:A v2:A", {0: "v2+A", 29: "v2+A"}, False),
        ("v1:A v2:A", {0: "v2+A", 30: "v2+A"}, True),
        ("v1:A v2:A", {0: "v1DA v2+A", 99: "v1DA v2+A"}, False),
        ("v1:A v2:A", {0: "", 99: ""}, False),
        ("v1:A v2:A", {0: "", 99: "v2+A", 100: "v2+A"}, False),
        ("v1:AB v2:A", {0: "v2+A", 30: "v2+A"}, True),
        ("v1:A v1:B v2:A", {0: "v2+A", 30: "v2+A"}, False),
        ("v1:AB v1:B v2:A", {0: "v2+A", 30: "v2+A"}, False),
        ("v1:A v1:B v2:A v2:B", {0: "v2+A", 30: "v2+A"}, True),
    ],
)
def test_removal(programs: str, reports: dict[float, str], is_abandoned: bool) -> None:
    """Goal: only a release drops a service, and no outage is one. How: the programs of each."""
    assert rollout(with_programs(programs), reports).is_abandoned("v1") == is_abandoned


@pytest.mark.parametrize(
    ("home", "reports", "change", "moves"),
    [
        ("v2", {0: "v1+A v2+AB", 30: "v1+A v2+AB"}, None, "v1:B>v2! v1:C>v2!"),
        ("v2", {0: "v1+AC v2+A", 30: "v1+AC v2+A"}, None, ""),
        ("v2", {0: "v1+BC v2+A", 14: "v1+BC v2+A"}, None, ""),
        ("v2", {0: "v1+BC v2+A", 15: "v1+BC v2+A"}, ("B", "v1"), "v1:A>v2"),
        ("v2", {0: "v2+A", 14: "v1+B v2+A", 16: "v1+B v2+A"}, None, "v1:A>v2 v1:C>v2"),
        ("v1", {0: "v1+ABC v2+A", 30: "v1+ABC v2+A"}, None, "v2:B>v1!"),
        ("v1", {0: "v1+B v2+A", 1: "v1+B v2+AB"}, ("B", "v2"), ""),
        ("v1", {0: "v2+A", 14: "v2+A"}, None, ""),
        ("v1", {0: "v2+A", 15: "v2+A"}, ("B", "v2"), "v1:A>v2 v1:C>v2"),
        ("v2", {0: "v1+C", 15: "v1+C"}, None, ""),
        ("v2", {0: "v1+A v2+A", 1: "v1LA v2+A"}, None, "v1:A>v2"),
        ("v2", {0: "v1+A v2+A", 1: "v1CA v2+A", 9: "v1CA v2+A"}, None, "v1:A>v2"),
        ("v2", {0: "v1+A v2+A", 1: "v1CA v2+A"}, None, ""),
        ("v1", {0: "v1+B v2+AB", 1: "v1+B v2CB v2+A", 2: "v1+B v2+A"}, None, "v2:B>v1"),
    ],
)
def test_each_service_has_its_own_state(
    home: str, reports: dict[float, str], change: tuple[str, str] | None, moves: str
) -> None:
    """Goal: a worker counts only for its services. How: v1 has A, B and C, and v2 has dropped C;
    the new calls of B go to `home`. `!` marks a move that pauses what does not fit.
    """
    schema = with_programs("v1:ABC v2:AB")
    state = rollout(route(schema, application_named(schema, "shop"), "B", home).schema, reports)
    found = [
        f"{name}:{moved}>{one.code.uri[-2:]}{'!' * one.pauses}"
        for name, version in state.application.versions.items()
        for moved, one in state.handovers(name).items()
        if moved in version.services
    ]
    assert (state.next_route(), found) == (change, moves.split())


@pytest.mark.parametrize(
    ("case", "report", "expected"),
    [
        ("", "v1+S v2+S v3+S", "v2"),
        ("", "v1+S v3+S", "v1"),
        ("", "v1+S v2+S", None),
        ("WORKFLOW_RUN", "v2+S v3+S", "v2"),
        *((case, "v2+S v3+S", None) for case in ("input", "pinned", "overruled", "rolled out")),
        *((k, "v2+S v3+S", None) for k in ("OBJECT_EXCLUSIVE", "OBJECT_SHARED", "WORKFLOW_SHARED")),
    ],
)
def test_overflow(case: str, report: str, expected: str | None) -> None:
    """Goal: old code meets neither new input nor new state. How: one obstacle at a time."""
    schema, kind = EMPTY, TargetKind.__members__.get(case, TargetKind.SERVICE)
    for name in ("v1", "v2", "v3"):
        rules = InputRules(()) if (case, name) == ("input", "v3") else InputRules()
        handlers = {"h": Handler(name="h", kind=kind, input=rules)}
        workers = {("connect://shop/v1", "S"): 1 if case == "rolled out" else 2}
        code = replace(service("S", "h"), handlers=handlers)
        schema = offered(schema, name, code, workers=workers).schema
    if case == "pinned":
        schema = pin(schema, "shop", "v3").schema
    elif case == "overruled":
        schema = use(schema, "shop", "v2", {}, 0).schema
    found = rollout(schema, {0: report}).overflow("S", "h")
    assert (found and found.uri[-2:]) == expected


@pytest.mark.parametrize("pauses", [True, False])
@pytest.mark.parametrize(
    ("verdict", "is_final", "replays"),
    [
        (None, False, 1),
        (Mismatch(MismatchCause.DIFFERS, ""), True, 1),
        (Mismatch(MismatchCause.TOO_LARGE, ""), True, 1),
        (not_proven(InconclusiveReason.WAIT, ""), True, 1),
        (EXPLICIT_RECOVERY, True, 2),
        (Mismatch(MismatchCause.UNANSWERED, ""), False, 5),
        (Mismatch(MismatchCause.BUSY, ""), False, 5),
    ],
)
def test_passes(verdict: Verdict, is_final: bool, replays: int, pauses: bool) -> None:
    """Goal: only a final verdict pauses, and ends the replays. How: the same in each pass."""
    draining, found = (
        DrainState({"S": MigrationTarget(deployment(1), STATES["L"], pauses=pauses)}),
        [],
    )
    for now_s in range(0, 500, 100):
        assert draining.needs_pass(0, now_s) == draining.wants("S", "h", is_idle=True)
        if draining.needs_pass(0, now_s):
            found.append(draining.must_pause("S", "h", verdict, is_idle=True))
        draining.end_pass(0, now_s)
        assert draining.needs_pass(1, now_s) and not draining.needs_pass(0, now_s)
    assert found == [False] * (replays - 1) + [is_final and pauses]


@pytest.mark.parametrize(("was", "will_be"), [(True, True), (True, False), (False, True)])
def test_only_a_session_moves_without_a_proof(was: bool, will_be: bool) -> None:
    """Goal: code that ignores a journal never repeats the steps of ordinary code. How: an object
    is a session before the release, after it, or both.
    """
    plain, schema = replace(service("S", "h"), type=ServiceType.VIRTUAL_OBJECT), EMPTY
    session = replace(plain, metadata={HIDDEN_NAMES_KEY: "sync"})
    for version, is_session in (("v1", was), ("v2", will_be)):
        schema = offered(schema, version, session if is_session else plain).schema
    old, new = application_named(schema, "shop").versions.values()
    assert scope_of_move(schema, old.id, {"S": new}).stays_session("S", old.id) == (was and will_be)


def test_only_an_operator_drops_what_an_undone_release_has_added() -> None:
    """Goal: absent workers prove no undo. How: v2 adds B, and falls back; then `use`."""
    schema = with_programs("v1:A v2:AB")
    fallen = route(schema, application_named(schema, "shop"), ANY, "v1").schema
    reports = {0: "v1+A", 30: "v1+A"}
    assert not rollout(fallen, reports).is_abandoned("v2")
    assert rollout(use(fallen, "shop", "v1", {}, 0).schema, reports).is_abandoned("v2")


def test_runnable_calls_get_further_passes() -> None:
    """Goal: after the backoff, or at once while a lease may end. How: one is left, then busy."""
    draining = DrainState({"S": MigrationTarget(deployment(1), STATES["C"])})
    draining.end_pass(1, 0)
    assert [draining.needs_pass(1, 0), draining.needs_pass(1, 1)] == [False, True]
    draining.postpone("S", "h", is_idle=False)
    draining.end_pass(1, 1)
    assert draining.needs_pass(1, 1) and draining.round_s == 0


@pytest.mark.parametrize(
    ("verdict", "words"),
    [
        (Mismatch(MismatchCause.DIFFERS, ""), "does not fit"),
        (not_proven(InconclusiveReason.WAIT, ""), "is not proven to fit"),
        (EXPLICIT_RECOVERY, "is not proven to fit"),
    ],
)
def test_the_reason_of_a_pause_tells_doubt_from_proof(verdict: Verdict, words: str) -> None:
    """Goal: only with a doubt may an operator force the move. How: each kind of verdict."""
    assert f"{deployment(2).uri} {words}: " in why_stranded(deployment(1), deployment(2), verdict)


@pytest.mark.parametrize(
    ("cause", "rests_until_s"),
    [(MismatchCause.DIFFERS, 1000), (MismatchCause.UNANSWERED, 22), (MismatchCause.BUSY, 2)],
)
def test_a_call_that_cannot_move_rests(cause: MismatchCause, rests_until_s: int) -> None:
    """Goal: no pass replays it again at once, unless it was only busy. How: a check of 2 s."""
    draining = DrainState({"S": MigrationTarget(deployment(1), STATES["C"])})
    draining.rest("inv", Mismatch(cause, ""), 0, 2)
    assert not draining.rests("other", "S", "h", 2)
    assert (
        sum(draining.rests("inv", "S", "h", now_s) for now_s in range(2, 1000)) == rests_until_s - 2
    )


def test_passes_back_off_unless_a_call_has_woken() -> None:
    """Goal: it gets a pass at once, although as many are runnable as before. How: of two calls,
    one moves, and the other stays for many passes.
    """
    draining = DrainState({"S": MigrationTarget(deployment(1), STATES["L"])})
    draining.must_pause("S", "h", None, is_idle=False)
    draining.end_pass(2, 0)
    assert draining.needs_pass(2, 0)
    for _ in range(10):
        draining.end_pass(1, 0)
    assert [draining.needs_pass(1, 59), draining.needs_pass(1, 60)] == [False, True]


@pytest.mark.parametrize(
    ("current", "other", "change"), [("v1", "v2+B", (ANY, "v2")), ("v2", "v1+A", None)]
)
def test_versions_without_a_common_service(current: str, other: str, change: object) -> None:
    """Goal: a newer one becomes current, and an older one not. How: only the other has workers."""
    schema = with_programs("v1:A v2:B")
    schema = route(schema, application_named(schema, "shop"), ANY, current).schema
    assert rollout(schema, {0: other, 20: other}).next_route() == change


def test_a_service_goes_only_to_a_version_that_has_it() -> None:
    """Goal: no fallback to code without the service. How: the workers for the new one leave."""
    reports = {0: "v1+A v2+AB", 1: "v1+A v2LB v2+A"}
    assert rollout(with_programs("v1:A v2:AB"), reports).next_route() is None


def test_an_unknown_handler_does_not_overflow() -> None:
    """Goal: old code gets no call of a handler that was dropped. How: only v1 has it."""
    schema = offered(EMPTY, "v1", service("S", "h", "dropped")).schema
    schema = offered(
        schema, "v2", service("S", "h"), workers={("connect://shop/v1", "S"): 2}
    ).schema
    state = rollout(schema, {0: "v1+S v2+S"})
    assert state.overflow("S", "h") and state.overflow("S", "dropped") is None
    assert rollout(schema, {0: "v2+S"}).overflow("S", "h") is None


@pytest.mark.parametrize(
    ("home", "then", "moves_idle"),
    [("v2", "v1LA v2+A", True), ("v2", "v1CA v2+A", False), ("v1", "v1+A v2LA", False)],
)
def test_which_invocations_move_early(home: str, then: str, moves_idle: bool) -> None:
    """Goal: idle ones only leave an older version that has shut down, and none moves under
    `move-after = "never"`. How: the workers of the other version go.
    """
    schema, other = with_programs("v1:A v2:A"), "v1" if home == "v2" else "v2"
    schema = route(schema, application_named(schema, "shop"), ANY, home).schema
    state = rollout(schema, {0: "v1+A v2+A", 1: then, 9: then})
    assert state.handover(other, "A").moves_idle is moves_idle
    assert replace(state, move_after_s=None).handover(other, "A") is None
    assert state.handover("removed", "A") is None


def test_a_rollback_changes_the_current_version() -> None:
    """Goal: not only the home of one service changes. How: the newer workers leave."""
    reports = {0: "v1+A v2+A", 1: "v1+A v2LA"}
    assert rollout(with_programs("v1:A v2:A"), reports).next_route() == (ANY, "v1")
