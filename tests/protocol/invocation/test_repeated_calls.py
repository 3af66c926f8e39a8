"""Whether the restart of a caller runs a failed callee again."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.protocol.invocation.repeated_calls import (
    JournalCalls,
    RestartEffect,
    RestartGraph,
)


def restarts_of(text: str, planned: str, last_kept: int) -> RestartGraph:
    """`a1>a2:m1,m2` is an invocation of `a` that has called `m` twice, and was restarted as `a2`.
    An id with `k` has an idempotency key, and one with `r` still runs.
    """
    entries = dict(word.split(":") for word in text.split())
    rows: dict[str, ChainRow] = {}
    restarts = RestartGraph(rows, planned.split(), "step" if last_kept else None, {"gone": None})
    callers: dict[str, str] = {}
    for head, callees in entries.items():
        id, _, later = head.partition(">")
        status = "running" if "r" in id else "completed"
        key = "key" if "k" in id else None
        rows[id] = ChainRow(
            id, status, callers.get(id), "send", restarted_as=later or None, idempotency_key=key
        )
        calls = [(at, one, f"S/{one[0]}") for at, one in enumerate(callees.split(","), 1) if one]
        callers = {one: id for _, one, _ in calls} | callers
        restarts.journals[id] = JournalCalls.of(rows[id], calls, last_kept)
    return restarts


@pytest.mark.parametrize(
    ("text", "planned", "last_kept", "expected"),
    [
        ("a1:m1 m1:", "", 0, "KEPT"),
        ("a1:m1 m1:", "a1", 0, "REPEATED"),
        ("a1:m1 m1:", "a1", 1, "KEPT"),
        ("a1:m0,m1 m1:", "a1", 1, "REPEATED"),
        ("a1:mk mk:", "a1", 0, "UNDECIDED"),
        ("a1:bk bk:m1 m1:", "a1", 0, "UNDECIDED"),
        ("a1>a2:m1 a2:m2 m1:", "", 0, "REPEATED"),
        ("a1>a2:m1 a2:m1 m1:", "", 0, "KEPT"),
        ("a1>a2:m1 a2:m1 m1:", "a2", 0, "REPEATED"),
        ("a1>a2:m1 a2>a3:m1 a3:m3 m1:", "", 0, "REPEATED"),
        ("a1>a2:mk a2:mk mk:", "", 0, "KEPT"),
        ("a1>a2:mk a2:mk2 mk:", "", 0, "REPEATED"),
        ("a1>a2:m1 a2:x1 m1:", "", 0, "OMITTED"),
        ("a1>a2:m0,m1 a2:m2 m1:", "", 0, "OMITTED"),
        ("a1>ar:m1 ar: m1:", "", 0, "REPEATED"),
        ("a1>ar:mk ar: mk:", "", 0, "UNDECIDED"),
        ("a1>gone:m1 m1:", "", 0, "OMITTED"),
        ("a1>a2:m1 a2>a1: m1:", "", 0, "OMITTED"),
        ("a1>a2:b1 a2:b2 b1:m1 b2:m2 m1:", "", 0, "REPEATED"),
        ("a1>a2:b1 a2:b2 b1:m1 b2: m1:", "", 0, "OMITTED"),
        ("a1>a2:b1 a2:b1 b1:m1 m1:", "", 0, "KEPT"),
        ("a1:b1 b1>b2:m1 b2:m1 m1:", "a1", 0, "REPEATED"),
    ],
)
def test_repetition(text: str, planned: str, last_kept: int, expected: str) -> None:
    """Goal: a callee is left to its caller only if that runs it again. How: ask for the last."""
    restarts = restarts_of(text, planned, last_kept)
    *_, callee = restarts.known.values()
    assert restarts.repetition(callee) is RestartEffect[expected]


@pytest.mark.parametrize(("last_kept", "held"), [(0, ["a1"]), (1, [])])
def test_a_caller_that_keeps_the_call_is_not_held_back(last_kept: int, held: list[str]) -> None:
    """Goal: caller and callee can be repaired in either order."""
    restarts = restarts_of("a1:m1 m1>m2:", "a1", last_kept)
    assert restarts.held_back_by(restarts.known["m1"]) == held
