"""Which version is current as workers come and go, and what happens to those of the others."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.invocation.check_scope import scope_of_move
from restate_node.protocol.versions.application import application_named
from restate_node.protocol.versions.availability import ANY, Availability
from restate_node.protocol.versions.draining import DrainState, MigrationTarget, why_stranded
from restate_node.protocol.versions.releases import pin, route, use
from restate_node.protocol.versions.rollout import Rollout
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
from restate_node.types.messages.workers import WorkerState
from tests.protocol.test_schema_registration import EMPTY, deployment, service
from tests.protocol.versions.observed import moments
from tests.protocol.versions.test_releases import offered


def rollout(schema: Schema, steps: str) -> Rollout:
    """The rollout after the steps of `observed`."""
    shop, availability = application_named(schema, "shop"), Availability()
    keys = [(one.uri, name) for one in shop.versions.values() for name in (ANY, *one.services)]
    return Rollout(shop, availability, max(moments(availability, keys, steps)), 30)


def with_programs(programs: str) -> Schema:
    """The registry after programs such as `v1 has A B; v2 has A` have connected."""
    schema = EMPTY
    for version, _, *services in map(str.split, programs.split("; ")):
        schema = offered(schema, version, *(service(name, "h") for name in services)).schema
    return schema


SAME = "v1 has A; v2 has A"
GONE = "v2 serves A; wait 30"
REMOVALS = {
    "before `move-after`": (SAME, "v2 serves A; wait 29", False),
    "after it": (SAME, GONE, True),
    "while v1 drains": (SAME, "v1 drains A; v2 serves A; wait 99", False),
    "while no version has a worker": (SAME, "wait 99", False),
    "just after such an outage": (SAME, "wait 99; v2 serves A; wait 1", False),
    "v2 has dropped a service": ("v1 has A B; v2 has A", GONE, True),
    "another program is not released": ("v1 has A; v1 has B; v2 has A", GONE, False),
    "that program has a dropped service": ("v1 has A B; v1 has B; v2 has A", GONE, False),
    "both programs are released": ("v1 has A; v1 has B; v2 has A; v2 has B", GONE, True),
}


@pytest.mark.parametrize("case", REMOVALS)
def test_whether_v1_may_be_removed(case: str) -> None:
    """Goal: only a release drops a service, and no outage is one. How: the programs of each."""
    programs, steps, is_abandoned = REMOVALS[case]
    assert rollout(with_programs(programs), steps).is_abandoned("v1") == is_abandoned


NEW_ONES = "A moves from v1 to v2; C moves from v1 to v2"
SERVICES = {
    "v1 keeps only A": (
        "v2",
        "v1 serves A; v2 serves A B; wait 30",
        "B moves from v1 to v2 or pauses; C moves from v1 to v2 or pauses",
    ),
    "B has no worker at all": ("v2", "v1 serves A C; v2 serves A; wait 30", ""),
    "v2 may still bring B": ("v2", "v1 serves B C; v2 serves A; wait 14", ""),
    "v2 has not brought B": (
        "v2",
        "v1 serves B C; v2 serves A; wait 15",
        "new calls of B go to v1; A moves from v1 to v2",
    ),
    "v1 has just brought B": ("v2", "v2 serves A; wait 14; v1 serves B; wait 2", NEW_ONES),
    "B has fallen back": (
        "v1",
        "v1 serves A B C; v2 serves A; wait 30",
        "B moves from v2 to v1 or pauses",
    ),
    "v2 brings B": (
        "v1",
        "v1 serves B; v2 serves A; wait 1; v2 serves B",
        "new calls of B go to v2",
    ),
    "v1 may return for B": ("v1", "v2 serves A; wait 14", ""),
    "v1 has not returned": ("v1", "v2 serves A; wait 15", f"new calls of B go to v2; {NEW_ONES}"),
    "only a dropped service has a worker": ("v2", "v1 serves C; wait 15", ""),
    "v1 stops": ("v2", "v1 serves A; v2 serves A; wait 1; v1 stops", "A moves from v1 to v2"),
    "v1 has crashed": (
        "v2",
        "v1 serves A; v2 serves A; wait 1; v1 crashes; wait 8",
        "A moves from v1 to v2",
    ),
    "v1 may reconnect": ("v2", "v1 serves A; v2 serves A; wait 1; v1 crashes", ""),
    "B crashes in v2": (
        "v1",
        "v1 serves B; v2 serves A B; wait 1; v2 crashes B; wait 1",
        "B moves from v2 to v1",
    ),
}


@pytest.mark.parametrize("case", SERVICES)
def test_each_service_has_its_own_state(case: str) -> None:
    """Goal: a worker counts only for its services. How: v1 has A, B and C, and v2 has dropped C.
    A case begins with the version that gets the new calls of B.
    """
    route_of_b, steps, expected = SERVICES[case]
    schema = with_programs("v1 has A B C; v2 has A B")
    state = rollout(route(schema, application_named(schema, "shop"), "B", route_of_b).schema, steps)
    found = ["new calls of {} go to {}".format(*change)] if (change := state.next_route()) else []
    found += [
        f"{moved} moves from {name} to {one.code.uri[-2:]}{' or pauses' * one.pauses}"
        for name, version in state.application.versions.items()
        for moved, one in state.handovers(name).items()
        if moved in version.services
    ]
    assert "; ".join(found) == expected


@pytest.mark.parametrize(
    ("case", "report", "expected"),
    [
        ("", "v1 serves S; v2 serves S; v3 serves S", "v2"),
        ("", "v1 serves S; v3 serves S", "v1"),
        ("", "v1 serves S; v2 serves S", None),
        ("WORKFLOW_RUN", "v2 serves S; v3 serves S", "v2"),
        *(
            (case, "v2 serves S; v3 serves S", None)
            for case in ("input", "pinned", "withdrawn", "rolled out")
        ),
        *(
            (k, "v2 serves S; v3 serves S", None)
            for k in ("OBJECT_EXCLUSIVE", "OBJECT_SHARED", "WORKFLOW_SHARED")
        ),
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
    elif case == "withdrawn":
        schema = use(schema, "shop", "v2", {}).schema
    found = rollout(schema, report).overflow("S", "h")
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
        DrainState({"S": MigrationTarget(deployment(1), WorkerState.LEFT, pauses=pauses)}),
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
    schema = with_programs("v1 has A; v2 has A B")
    fallen = route(schema, application_named(schema, "shop"), ANY, "v1").schema
    steps = "v1 serves A; wait 30"
    assert not rollout(fallen, steps).is_abandoned("v2")
    assert rollout(use(fallen, "shop", "v1", {}).schema, steps).is_abandoned("v2")


def test_runnable_calls_get_further_passes() -> None:
    """Goal: after the backoff, or at once while a lease may end. How: one is left, then busy."""
    draining = DrainState({"S": MigrationTarget(deployment(1), WorkerState.CRASHED)})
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
    """Goal: no pass replays it again at once, unless it was busy, or once had no answer."""
    draining = DrainState({"S": MigrationTarget(deployment(1), WorkerState.CRASHED)})
    draining.rest("inv", Mismatch(cause, ""), 0, 2)
    assert draining.rests("inv", "S", "h", 2) == (cause is MismatchCause.DIFFERS)
    draining.rest("inv", Mismatch(cause, ""), 0, 2)
    assert not draining.rests("other", "S", "h", 2)
    assert (
        sum(draining.rests("inv", "S", "h", now_s) for now_s in range(2, 1000)) == rests_until_s - 2
    )


def test_passes_back_off_unless_a_call_has_woken() -> None:
    """Goal: it gets a pass at once, although as many are runnable as before. How: of two calls,
    one moves, and the other stays for many passes.
    """
    draining = DrainState({"S": MigrationTarget(deployment(1), WorkerState.LEFT)})
    draining.must_pause("S", "h", None, is_idle=False)
    draining.end_pass(2, 0)
    assert draining.needs_pass(2, 0)
    for _ in range(10):
        draining.end_pass(1, 0)
    assert [draining.needs_pass(1, 59), draining.needs_pass(1, 60)] == [False, True]


@pytest.mark.parametrize(
    ("current", "other", "change"),
    [("v1", "v2 serves B", (ANY, "v2")), ("v2", "v1 serves A", None)],
)
def test_versions_without_a_common_service(current: str, other: str, change: object) -> None:
    """Goal: a newer one becomes current, and an older one not. How: only the other has workers."""
    schema = with_programs("v1 has A; v2 has B")
    schema = route(schema, application_named(schema, "shop"), ANY, current).schema
    assert rollout(schema, f"{other}; wait 20").next_route() == change


def test_a_service_goes_only_to_a_version_that_has_it() -> None:
    """Goal: no fallback to code without the service. How: the workers for the new one leave."""
    steps = "v1 serves A; v2 serves A B; wait 1; v2 stops B"
    assert rollout(with_programs("v1 has A; v2 has A B"), steps).next_route() is None


def test_an_unknown_handler_does_not_overflow() -> None:
    """Goal: old code gets no call of a handler that was dropped. How: only v1 has it."""
    schema = offered(EMPTY, "v1", service("S", "h", "dropped")).schema
    schema = offered(
        schema, "v2", service("S", "h"), workers={("connect://shop/v1", "S"): 2}
    ).schema
    state = rollout(schema, "v1 serves S; v2 serves S")
    assert state.overflow("S", "h") and state.overflow("S", "dropped") is None
    assert rollout(schema, "v2 serves S").overflow("S", "h") is None


@pytest.mark.parametrize(
    ("routed", "then", "moves_idle"),
    [("v2", "v1 stops", True), ("v2", "v1 crashes", False), ("v1", "v2 stops", False)],
)
def test_which_invocations_move_early(routed: str, then: str, moves_idle: bool) -> None:
    """Goal: idle ones only leave an older version that has shut down, and none moves under
    `move-after = "never"`. How: the workers of the other version go.
    """
    schema, other = with_programs("v1 has A; v2 has A"), "v1" if routed == "v2" else "v2"
    schema = route(schema, application_named(schema, "shop"), ANY, routed).schema
    state = rollout(schema, f"v1 serves A; v2 serves A; wait 1; {then}; wait 8")
    assert state.handover(other, "A").moves_idle is moves_idle
    assert replace(state, move_after_s=None).handover(other, "A") is None
    assert state.handover("removed", "A") is None


def test_a_rollback_changes_the_current_version() -> None:
    """Goal: not only the route of one service changes. How: the newer workers leave."""
    steps = "v1 serves A; v2 serves A; wait 1; v2 stops"
    assert rollout(with_programs("v1 has A; v2 has A"), steps).next_route() == (ANY, "v1")
