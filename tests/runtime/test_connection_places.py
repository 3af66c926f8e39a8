"""Which connection gives its place to another one."""

from __future__ import annotations

import pytest

from restate_node.runtime.connection_places import ConnectionPlaces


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
    """Goal: the longest idle connection is evicted, never one with a request. Method: a, b, c hold
    the three slots; some make requests, get responses, or leave; then d connects.
    """
    places = ConnectionPlaces[str](3)
    assert [places.take(connection) for connection in "abc"] == [None] * 3
    for connection in busy:
        places.work(connection)
    for connection in answered:
        places.rest(connection)
    for connection in gone:
        places.leave(connection)
    assert places.take("d") == closed
    assert places.is_crowded == (closed is None and not gone)
    assert sorted(places) == sorted({*"abcd"} - {*gone} - {closed})


def test_what_comes_late_has_no_effect() -> None:
    """Goal: a response to a client that has left does not bring it back."""
    places = ConnectionPlaces[str](1)
    places.take("a")
    places.work("a")
    places.leave("a")
    places.rest("a")
    places.work("a")
    assert len(places) == 0
