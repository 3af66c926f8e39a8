"""Which connection gives its slot to another one."""

from __future__ import annotations

import pytest

from restate_node.runtime.connection_slots import ConnectionSlots


@pytest.mark.parametrize(
    ("busy", "answered", "gone", "closed"),
    [
        ("", "", "", "a"),
        ("a", "", "", "b"),
        ("abc", "", "", None),
        ("ab", "a", "", "c"),
        ("abc", "ca", "", "c"),
        ("", "a", "", "a"),
        ("a", "", "b", None),
    ],
)
def test_who_gives_the_place(busy: str, answered: str, gone: str, closed: str | None) -> None:
    """Goal: the longest idle connection is evicted, never one with a request. How: a, b, c hold
    the three slots; some make requests, get responses, or leave; then d connects.
    """
    slots = ConnectionSlots[str](3)
    assert [slots.take(connection) for connection in "abc"] == [None] * 3
    for connection in busy:
        slots.work(connection)
    for connection in answered:
        slots.rest(connection)
    for connection in gone:
        slots.leave(connection)
    assert slots.take("d") == closed
    assert slots.is_crowded == (closed is None and not gone)
    assert sorted(slots) == sorted({*"abcd"} - {*gone} - {closed})


def test_what_comes_late_has_no_effect() -> None:
    """Goal: a response to a client that has left does not bring it back."""
    slots = ConnectionSlots[str](1)
    slots.take("a")
    slots.work("a")
    slots.leave("a")
    slots.rest("a")
    slots.work("a")
    assert len(slots) == 0
