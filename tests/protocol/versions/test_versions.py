"""The state machine of versions, under each policy."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.versions.application import uri_of
from restate_node.protocol.versions.availability import (
    ANY,
    EMBEDDED,
    LINK,
    TUNNEL,
    Availability,
    VersionHistory,
    VersionPolicy,
    choose,
)
from tests.protocol.versions.observed import moments

BOTH = "v1 serves; v2 serves; wait 9"
THREE = "v1 serves; v2 serves; v3 serves; wait 50"
CRASH = "; v2 crashes; wait 1"
CRASH_LOOP = f"{BOTH}{CRASH}; v2 serves; wait 1{CRASH}; v2 serves; wait 1{CRASH}"
LAST_CRASH_S = 13


def released(*names: str) -> VersionHistory:
    history = VersionHistory()
    for name in names:
        history = history.seen(name, LINK).promoted(name)
    return history


def played(history: VersionHistory, steps: str, policy: VersionPolicy) -> tuple[str, Availability]:
    """The current version after the steps of `observed`."""
    availability, keys = (
        Availability(),
        {name: (uri_of("shop", name), ANY) for name in history.order},
    )
    for now_s in moments(availability, keys.values(), steps):
        statuses = {name: availability.statuses[key] for name, key in keys.items()}
        history = history.promoted(choose(history, history.current, statuses, policy, now_s))
    return history.current, availability


CHOICES = {
    "shutdown": (LINK, f"{BOTH}; v2 drains", "v1"),
    "dropped connection": (LINK, f"{BOTH}; v2 crashes; wait 0.4", "v2"),
    "crash": (LINK, f"{BOTH}; v2 crashes; wait 0.5", "v1"),
    "crash of a tunnel": (TUNNEL, f"{BOTH}; v2 crashes; wait 1", "v1"),
    "return": (LINK, f"{BOTH}; v2 stops; wait 1; v2 serves", "v2"),
    "no worker": (LINK, f"{BOTH}; v1 stops; v2 stops; wait 99", "v2"),
    "undo from zero": (LINK, f"{BOTH}; v1 stops; v2 stops; wait 1; v1 serves", "v1"),
    "dead node": (LINK, f"{BOTH}; v2 vanishes; wait 14", "v2"),
    "dead node, for good": (LINK, f"{BOTH}; v2 vanishes; wait 15", "v1"),
    "a stop before the observer began": (LINK, "v1 serves; v2 stops; wait 14", "v2"),
    "proxy outage": (LINK, f"{BOTH}; v1 crashes; v2 crashes; wait 60; v1 serves; wait 2", "v2"),
    "proxy outage, for good": (
        LINK,
        f"{BOTH}; v1 crashes; v2 crashes; wait 60; v1 serves; wait 3",
        "v1",
    ),
    "crash after the other has reconnected": (
        LINK,
        f"{BOTH}; v1 crashes; wait 1; v1 serves; wait 1{CRASH}",
        "v1",
    ),
    "a newer one reconnects": (LINK, f"{THREE}; v3 stops; wait 1; v2 stops; v3 vanishes", "v1"),
    "an older one reconnects": (LINK, f"{THREE}; v1 vanishes; v3 stops", "v2"),
    "two separate losses": (
        LINK,
        f"{BOTH}; v1 crashes; wait 49; v2 crashes; wait 11; v1 serves",
        "v1",
    ),
    "slow redial": (TUNNEL, "v1 serves; v2 vanishes; wait 120", "v2"),
    "no redial": (TUNNEL, "v1 serves; v2 vanishes; wait 150", "v1"),
    "the one between reconnects": (LINK, f"{THREE}; v2 vanishes; v3 stops", "v3"),
    "probation": (LINK, f"{CRASH_LOOP}; v2 serves; wait 9", "v1"),
    "probation passed": (LINK, f"{CRASH_LOOP}; v2 serves; wait 10", "v2"),
    "probation alone": (LINK, f"{CRASH_LOOP}; v1 stops; v2 serves", "v2"),
    "embedded restart": (EMBEDDED, f"{BOTH}; v2 stops; wait 4", "v2"),
    "embedded rollback": (EMBEDDED, f"{BOTH}; v2 stops; wait 5", "v1"),
}


@pytest.mark.parametrize("case", CHOICES)
def test_which_version_gets_new_calls(case: str) -> None:
    """Goal: only a known departure falls back at once, and a pin never. How: reports over time."""
    policy, steps, expected = CHOICES[case]
    history = released(*(name for name in ("v1", "v2", "v3") if name in steps))
    assert played(history, steps, policy)[0] == expected
    assert played(replace(history, is_pinned=True), steps, policy)[0] == history.current


@pytest.mark.parametrize(
    ("then", "later_s", "is_looping"),
    [
        ("wait 0", 599, True),
        ("wait 0", 600, False),
        ("v2 serves", 61, False),
        ("v2 serves; wait 62; v2 crashes", 63, False),
    ],
)
def test_a_crash_loop_ends(then: str, later_s: int, is_looping: bool) -> None:
    """Goal: `doctor` reports only a present one. How: the worker stays away, or stays up."""
    _, availability = played(released("v1", "v2"), f"{CRASH_LOOP}; {then}", LINK)
    loops = availability.crash_loops(LAST_CRASH_S + later_s)
    assert loops == ({"connect://shop/v2": 3} if is_looping else {})


def test_only_an_embedded_release_retires_processes() -> None:
    """Goal: the parent of a reloader never runs again. How: processes from before and after."""
    history = released("a", "b").promoted("a")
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
    _, availability = played(released("v1", "v2"), CRASH_LOOP, LINK)
    for now_s, kept in ((60, [("connect://shop/v2", ANY)]), (700, [])):
        availability.observe([], {}, now_s)
        assert list(availability.statuses) == kept
