"""Which invocations of a chain of calls a batch takes."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.call_chains import (
    ChainRow,
    callers,
    callers_among,
    held_back,
    in_stop_order,
    is_covered,
)
from restate_node.types.execution.batches import BatchAction

STATES = {
    "open": {"status": "running"},
    "cancelling": {"status": "running", "stop_reason": "cancelled"},
    "failed": {"status": "completed", "completion_failure": "[500]"},
    "conflict": {"status": "completed", "completion_failure": "[409]"},
    "stopped": {"status": "completed", "stop_reason": "cancelled"},
    "restarted": {"status": "completed", "restarted_as": "new"},
}


def chain(text: str) -> dict[str, ChainRow]:
    """`open call failed` gives the rows a and b, where a has called b."""
    words, rows = ["", *text.split()], dict[str, ChainRow]()
    for id, above, link, state in zip("abc", " ab", words[::2], words[1::2], strict=False):
        rows[id] = ChainRow(id, invoked_by_id=above, invoked_as=link, **STATES[state])
    return rows


@pytest.mark.parametrize(
    ("action", "text", "matching", "named", "taken"),
    [
        ("cancel", "open call open call open", "abc", None, "a"),
        ("cancel", "open call open call open", "ac", None, "a"),
        ("cancel", "open call open call open", "bc", None, "b"),
        ("cancel", "open send open", "ab", None, "ab"),
        ("cancel", "open call failed call open", "ac", None, "ac"),
        ("cancel", "cancelling call open call open", "bc", None, ""),
        ("cancel", "cancelling call open", "b", "b", "b"),
        ("cancel", "cancelling call open", "b", "ab", ""),
        ("kill", "open call open", "ab", None, "a"),
        ("kill", "cancelling call open", "b", None, "b"),
        ("pause", "open call open", "ab", None, "ab"),
        ("restart", "failed call failed send failed", "abc", None, "a"),
        ("restart", "failed event failed", "ab", None, "ab"),
        ("restart", "restarted call failed call failed", "bc", None, ""),
        ("restart", "restarted call failed", "b", "b", "b"),
        ("restart", "restarted call failed", "b", "ab", ""),
    ],
)
def test_the_outermost_is_taken(
    action: str, text: str, matching: str, named: str | None, taken: str
) -> None:
    """Goal: once for each chain, also in a second run. How: chains of up to three."""
    rows, verb = chain(text), BatchAction(action)
    found = [id for id in matching if not is_covered(rows[id], verb, rows, matching, named)]
    assert "".join(found) == taken


@pytest.mark.parametrize(
    ("text", "held"),
    [
        ("failed call failed call restarted", "ba"),
        ("conflict call conflict call stopped", "ba"),
        ("failed call conflict call stopped", "b"),
        ("conflict call failed call stopped", ""),
    ],
)
def test_callers_of_a_handled_callee_are_held_back(text: str, held: str) -> None:
    """Goal: a later batch neither repeats a restarted callee, nor revives a stopped one."""
    rows = chain(text)
    assert "".join(held_back([rows["c"]], rows)) == held


def test_a_circle_ends() -> None:
    """Goal: an id that was used again does not make an invocation its own caller."""
    rows = {id: ChainRow(id, "running", above, "call") for id, above in ("ab", "ba")}
    assert [row.id for row in callers(rows["a"], BatchAction.KILL, rows)] == ["b"]


def test_a_stop_begins_with_the_newest_that_wait() -> None:
    """Goal: no invocation ends before one that could get its key, its slot or its worker."""
    statuses = ["running", "pending", "ready", "suspended", "pending", "scheduled"]
    rows = [ChainRow(str(age), status) for age, status in enumerate(statuses)]
    assert "".join(row.id for row in in_stop_order(rows)) == "541230"


@pytest.mark.parametrize(
    ("text", "expected"),
    [("open call open call open", "ab"), ("open send open call open", "b")],
)
def test_callers_among_candidates(text: str, expected: str) -> None:
    """Goal: a batch that takes only some calls still takes each by way of its caller."""
    *candidates, last = chain(text).values()
    found = callers_among(candidates, [last], BatchAction.CANCEL)
    assert "".join(row.id for row in found) == expected
