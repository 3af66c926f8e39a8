"""The state machine of versions, under each policy."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.workers.versions import (
    ANY,
    EMBEDDED,
    LINK,
    TUNNEL,
    Availability,
    VersionHistory,
    VersionPolicy,
    choose,
)
from restate_node.types.messages.workers import WorkerState

STATES = {state.name[0]: state for state in WorkerState} | {
    "+": WorkerState.CONNECTED,
    "C": WorkerState.CRASHED,
    "R": WorkerState.RECONNECTING,
}
CRASH_LOOP = {0: "++", 1: "+C", 2: "+C", 3: "++", 4: "+C", 5: "++", 6: "+C", 7: "+C"}


def released(names: str) -> VersionHistory:
    history = VersionHistory()
    for name in names:
        history = history.seen(name, LINK).promoted(name)
    return history


def played(
    history: VersionHistory, reports: dict[float, str], policy: VersionPolicy
) -> tuple[str, Availability]:
    """A report has a letter of `STATES` for each version, or `?` if no node says anything."""
    availability = Availability()
    keys = [(name, ANY) for name in history.order]
    for now_s, letters in reports.items():
        said = {(1, key): STATES[one] for key, one in zip(keys, letters, strict=True) if one != "?"}
        availability.observe(keys, said, now_s)
        statuses = {name: one for (name, _), one in availability.statuses.items()}
        history = history.promoted(choose(history, history.current, statuses, policy, now_s))
    return history.current, availability


CHOICES = {
    "shutdown": (LINK, {0: "++", 1: "+D"}, "a"),
    "dropped connection": (LINK, {0: "++", 9: "+C", 9.4: "+C"}, "b"),
    "crash": (LINK, {0: "++", 9: "+C", 9.5: "+C"}, "a"),
    "crash after a start": (TUNNEL, {0: "++", 1: "+C", 2: "+C"}, "a"),
    "return": (LINK, {0: "++", 1: "+L", 2: "++"}, "b"),
    "no worker": (LINK, {0: "++", 1: "LL", 99: "LL"}, "b"),
    "undo from zero": (LINK, {0: "++", 1: "LL", 2: "+L"}, "a"),
    "dead node": (LINK, {0: "++", 50: "+?", 64: "+?"}, "b"),
    "dead node, for good": (LINK, {0: "++", 50: "+?", 65: "+?"}, "a"),
    "stale report": (LINK, {0: "+L", 14: "+L"}, "b"),
    "proxy outage": (LINK, {0: "++", 1: "CC", 61: "+C", 63: "+C"}, "b"),
    "proxy outage, for good": (LINK, {0: "++", 1: "CC", 61: "+C", 64: "+C"}, "a"),
    "crash after the other has reconnected": (
        LINK,
        {0: "++", 1: "C+", 2: "++", 3: "+C", 4: "+C"},
        "a",
    ),
    "a newer one reconnects": (LINK, {0: "+++", 1: "++L", 2: "++D", 3: "+LR"}, "a"),
    "an older one reconnects": (LINK, {0: "+++", 50: "R+L"}, "b"),
    "two separate losses": (LINK, {0: "++", 1: "C+", 50: "CC", 61: "+C"}, "a"),
    "slow redial": (TUNNEL, {0: "+?", 120: "+?"}, "b"),
    "no redial": (TUNNEL, {0: "+?", 150: "+?"}, "a"),
    "the one between reconnects": (LINK, {0: "+++", 50: "+RL"}, "c"),
    "probation": (LINK, CRASH_LOOP | {8: "++", 17: "++"}, "a"),
    "probation passed": (LINK, CRASH_LOOP | {8: "++", 18: "++"}, "b"),
    "probation alone": (LINK, CRASH_LOOP | {8: "L+"}, "b"),
    "embedded restart": (EMBEDDED, {0: "++", 1: "+L", 5: "+L"}, "b"),
    "embedded rollback": (EMBEDDED, {0: "++", 1: "+L", 6: "+L"}, "a"),
}


@pytest.mark.parametrize("case", CHOICES)
def test_which_version_gets_new_calls(case: str) -> None:
    """Goal: only a known departure falls back at once, and a pin never. How: reports over time."""
    policy, reports, expected = CHOICES[case]
    history = released("abc"[: len(reports[0])])
    assert played(history, reports, policy)[0] == expected
    assert played(replace(history, is_pinned=True), reports, policy)[0] == history.current


@pytest.mark.parametrize(
    ("then", "now_s", "loops"),
    [({}, 600, {"b": 3}), ({}, 606, {}), ({8: "++"}, 68, {}), ({8: "++", 70: "+C"}, 70, {})],
)
def test_a_crash_loop_ends(then: dict[float, str], now_s: int, loops: dict[str, int]) -> None:
    """Goal: `doctor` reports only a present one. How: the worker stays away, or stays up."""
    assert played(released("ab"), CRASH_LOOP | then, LINK)[1].crash_loops(now_s) == loops


def test_only_an_embedded_release_retires_processes() -> None:
    """Goal: the parent of a reloader never runs again. How: processes from before and after."""
    history = released("ab").promoted("a")
    assert [history.is_retired("a", since, EMBEDDED) for since in (1, 2)] == [True, False]
    assert not history.is_retired("b", 1, EMBEDDED) and not history.is_retired("a", 1, LINK)


def test_the_history_is_bounded() -> None:
    """Goal: it keeps the current version, and outdated code is the oldest. How: many versions."""
    history = released("a")
    for number in range(100):
        history = history.seen(str(number), EMBEDDED)
    assert (len(history.order), history.order[0], history.current) == (33, "a", "a")
    assert history.seen("outdated", EMBEDDED, is_old=True).is_older("outdated", "a")


def test_a_removed_version_is_forgotten() -> None:
    """Goal: but not while its next start may continue a crash loop. How: both are removed."""
    _, availability = played(released("ab"), CRASH_LOOP, LINK)
    for now_s, kept in ((60, [("b", ANY)]), (700, [])):
        availability.observe([], {}, now_s)
        assert list(availability.statuses) == kept


@pytest.mark.parametrize(
    ("reports", "released_s", "started_s", "is_anew"),
    [
        ({0: "++"}, 10, 30, True),
        ({0: "++"}, 10, 20, False),
        ({0: "++"}, 10, None, False),
        ({0: "++"}, 30, None, False),
        ({0: "++", 29: "L+", 30: "++"}, 10, None, True),
        ({0: "++", 29: "L+", 30: "++"}, 10, 15, False),
        ({0: "++", 29: "C+", 30: "++"}, 10, None, False),
    ],
)
def test_which_workers_have_started_anew(
    reports: dict[float, str], released_s: float, started_s: float | None, is_anew: bool
) -> None:
    """Goal: a start counts; if it is unknown, a return after a stop. How: b is released at 20."""
    _, availability = played(released("ab"), reports, LINK)
    old = "a", ANY
    availability.set_times({"a": released_s, "b": 20}, {old: started_s} if started_s else {})
    assert availability.has_started_anew(old, "b", 29) == is_anew
    assert availability.has_started_anew(old, "b", 0) == is_anew
    assert not availability.has_started_anew(old, "b", 30)
