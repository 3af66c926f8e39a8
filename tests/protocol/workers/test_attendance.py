"""Which version is current as workers come and go, and what happens to those of the others."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.invocation.check_scope import scope_of_move
from restate_node.protocol.workers.attendance import Attendance
from restate_node.protocol.workers.draining import Draining, Fate
from restate_node.protocol.workers.releases import application_named, rehome, uri_of
from restate_node.types.execution.replays import (
    EXPLICIT_RECOVERY,
    Doubt,
    Misfit,
    MisfitCause,
    Verdict,
    not_proven,
)
from restate_node.types.execution.schema import HIDDEN_NAMES_KEY
from restate_node.types.execution.targets import ServiceType
from tests.protocol.test_schema_registration import EMPTY, service
from tests.protocol.workers.test_releases import after, offered

SHOP = application_named(after(EMPTY, "v1", "v2", "v3"), "shop")


@pytest.mark.parametrize(
    ("notes", "current", "abandoned"),
    [
        ({0: "v1 v3", 99: "v1 v3"}, "v3", "v2"),
        ({0: "v1 v2", 14: "v1 v2"}, "v3", ""),
        ({0: "v1 v2", 15: "v1 v2"}, "v2", ""),
        ({0: "v1 v2", 10: "v1", 20: "v1"}, "v3", ""),
        ({0: "v1", 10: "v1 v3", 11: "v1", 25: "v1"}, "v3", ""),
        ({0: "", 99: ""}, "v3", ""),
        ({0: "", 99: "v1", 100: "v1"}, "v3", ""),
        ({0: "", 99: "v1", 102: "v1"}, "v1", ""),
        ({0: "", 99: "v3", 100: "v3"}, "v3", ""),
        ({0: "", 99: "v3", 100: "v2 v3", 102: "v2 v3"}, "v3", "v1"),
        ({0: "v3", 29: "v3"}, "v3", ""),
    ],
)
def test_attendance(notes: dict[int, str], current: str, abandoned: str) -> None:
    """Goal: no restart and no outage counts as a release. How: who has workers at each time."""
    attendance = Attendance()
    for now_s, present in notes.items():
        served = {uri_of("shop", version): {"S"} for version in present.split()}
        attendance.note(SHOP.versions.values(), served, now_s)
    gone = [name for name, one in SHOP.versions.items() if attendance.is_abandoned(SHOP, one, 30)]
    assert (attendance.current(SHOP), gone) == (current, abandoned.split())


@pytest.mark.parametrize(
    ("home", "notes", "current", "homes", "moves"),
    [
        ("v2", {0: "v1:A v2:AB", 30: "v1:A v2:AB"}, "v2", {}, "v1:B>v2 v1:C>v2"),
        ("v2", {0: "v1:AC v2:A", 30: "v1:AC v2:A"}, "v2", {}, ""),
        ("v2", {0: "v1:BC v2:A", 14: "v1:BC v2:A"}, "v2", {}, ""),
        ("v2", {0: "v1:BC v2:A", 15: "v1:BC v2:A"}, "v2", {"B": "v1"}, ""),
        ("v2", {0: "v2:A", 14: "v1:B v2:A", 16: "v1:B v2:A"}, "v2", {}, ""),
        ("v1", {0: "v1:ABC v2:A", 30: "v1:ABC v2:A"}, "v2", {}, "v2:B>v1"),
        ("v1", {0: "v1:B v2:A", 1: "v1:B v2:AB"}, "v2", {"B": "v2"}, ""),
        ("v1", {0: "v2:A", 14: "v2:A"}, "v2", {}, ""),
        ("v1", {0: "v2:A", 15: "v2:A"}, "v2", {"B": "v2"}, ""),
        ("v2", {0: "v1:C", 15: "v1:C"}, "v2", {}, ""),
    ],
)
def test_each_service_has_its_own_attendance(
    home: str, notes: dict[int, str], current: str, homes: dict[str, str], moves: str
) -> None:
    """Goal: a worker counts only for its services. How: v1 has A, B and C, and v2 has dropped C;
    the new calls of B go to `home`.
    """
    services = [service(name, "h") for name in "ABC"]
    schema = offered(offered(EMPTY, "v1", *services).schema, "v2", *services[:2]).schema
    schema = rehome(schema, application_named(schema, "shop").versions[home], "B").schema
    shop, attendance = application_named(schema, "shop"), Attendance()
    for now_s, present in notes.items():
        served = {uri_of("shop", one[:2]): set(one[3:]) for one in present.split()}
        attendance.note(shop.versions.values(), served, now_s)
    found = [
        f"{name}:{moved}>{code.uri[-2:]}"
        for name, version in shop.versions.items()
        for moved, code in attendance.successors(shop, version, 30).items()
        if moved in version.services
    ]
    assert (attendance.current(shop), attendance.new_homes(shop)) == (current, homes)
    assert found == moves.split()


@pytest.mark.parametrize(
    ("verdict", "fates", "paused_replays"),
    [
        (None, [Fate.MOVED] * 2, 1),
        (Misfit(MisfitCause.DIFFERS, ""), [Fate.STRAND] * 2, 1),
        (Misfit(MisfitCause.TOO_LARGE, ""), [Fate.STRAND] * 2, 1),
        (not_proven(Doubt.WAIT, ""), [Fate.STRAND] * 2, 1),
        (EXPLICIT_RECOVERY, [Fate.LEAVE, Fate.STRAND], 2),
        (Misfit(MisfitCause.UNANSWERED, ""), [Fate.LEAVE] * 2, 5),
        (Misfit(MisfitCause.BUSY, ""), [Fate.LEAVE] * 2, 5),
    ],
)
def test_fates(verdict: Verdict, fates: list[Fate], paused_replays: int) -> None:
    """Goal: only a final verdict pauses, and ends the replays. How: the same in each pass."""
    running, paused = Draining({}), Draining({})
    found, replays = [], 0
    for now_s in range(5):
        found.append(running.fate("S/h", verdict, is_paused=False))
        if paused.wants("S/h", is_paused=True):
            replays += 1
            assert paused.fate("S/h", verdict, is_paused=True) is not Fate.STRAND
        running.end_pass(now_s)
        paused.end_pass(now_s)
    assert (found[:2], replays) == (fates, paused_replays)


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
