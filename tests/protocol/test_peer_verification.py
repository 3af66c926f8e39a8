"""How the names in a certificate identify a peer as a node."""

from __future__ import annotations

import pytest

from restate_node.protocol.peer_verification import are_allowed

NODE = ("n1", "n1.cluster.example", "spiffe://example/restate/n1")


@pytest.mark.parametrize(
    ("patterns", "allowed"),
    [
        ((), True),
        (("*",), True),
        (("*.cluster.example",), True),
        (("*.Cluster.Example",), True),
        (("spiffe://example/restate/*",), True),
        (("n2", "n1"), True),
        (("n2",), False),
        (("cluster.example",), False),
        (("spiffe://example/web/*",), False),
    ],
)
def test_a_name_must_fit_a_pattern(patterns: tuple[str, ...], allowed: bool) -> None:
    """Goal: whole names, any of them. How: patterns of each kind."""
    assert are_allowed(NODE, patterns) is allowed


def test_nobody_has_no_name() -> None:
    """Goal: a certificate without names fits only where every one does."""
    assert are_allowed((), ())
    assert not are_allowed((), ("*",))
