"""The handshake as a table: which peers a node accepts, and which it trusts."""

from __future__ import annotations

import msgspec
import pytest

from restate_node.protocol.handshake import Identity, answer, hello, objection
from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.fabric import PROTOCOL_VERSION, HandshakeRejected, Hello, Welcome

ME = Identity("c", 7, GenerationalNodeId(PlainNodeId(1), 5))
JOINING = Identity("c", 0, None)


def node(number: int, generation: int) -> GenerationalNodeId:
    return GenerationalNodeId(PlainNodeId(number), generation)


def known(number: PlainNodeId) -> int:
    return {1: 5, 2: 3}.get(number, 0)


@pytest.mark.parametrize(
    ("me", "name", "fingerprint", "them", "refusal"),
    [
        (ME, "c", 7, node(2, 3), None),
        (ME, "c", 7, node(2, 4), None),
        (ME, "c", 7, node(9, 1), None),
        (ME, "c", 0, None, None),
        (JOINING, "c", 7, node(2, 3), None),
        (JOINING, "c", 0, None, None),
        (ME, "c", 7, node(1, 5), None),
        (ME, "d", 7, node(2, 3), "cluster name mismatch"),
        (ME, "c", 8, node(2, 3), "cluster fingerprint mismatch"),
        (ME, "c", 7, node(2, 2), "N2:2 has been replaced by generation 3"),
        (ME, "c", 7, node(1, 4), "N1:4 has been replaced by generation 5"),
        (ME, "c", 7, node(1, 6), "N1:6 has the id of this node"),
    ],
)
def test_who_may_connect(
    me: Identity,
    name: str,
    fingerprint: int,
    them: GenerationalNodeId | None,
    refusal: str | None,
) -> None:
    """Goal: the accepting side's decision per row, with a reason that names the trouble."""
    verdict = answer(me, hello(Identity(name, fingerprint, them), 0), known)
    if refusal is None:
        assert verdict == Welcome(PROTOCOL_VERSION, me.fingerprint, me.node)
    else:
        assert isinstance(verdict, HandshakeRejected)
        assert refusal in verdict.reason


@pytest.mark.parametrize(
    ("fingerprint", "them", "expected", "reason"),
    [
        (7, node(2, 3), PlainNodeId(2), None),
        (7, node(2, 3), None, None),
        (0, None, PlainNodeId(2), None),
        (7, node(1, 5), None, None),
        (8, node(2, 3), None, "fingerprint"),
        (7, node(2, 2), PlainNodeId(2), "replaced"),
        (7, node(3, 1), PlainNodeId(2), "expected node N2"),
    ],
)
def test_whom_to_believe(
    fingerprint: int,
    them: GenerationalNodeId | None,
    expected: PlainNodeId | None,
    reason: str | None,
) -> None:
    """Goal: the connecting side's second thoughts per row."""
    objected = objection(ME, Welcome(PROTOCOL_VERSION, fingerprint, them), expected, known)
    assert (objected is None) if reason is None else (objected is not None and reason in objected)


@pytest.mark.parametrize(
    ("spoken", "expected"),
    [
        ((1,), Welcome(1, 7, ME.node)),
        ((1, 1), Welcome(1, 7, ME.node)),
        ((1, 9), Welcome(PROTOCOL_VERSION, 7, ME.node)),
        ((8, 9), "protocol version 8 is not known to restate-node"),
        ((0, 0), "protocol version 0 is too old for this cluster: start restate-node"),
    ],
)
def test_protocol_versions(spoken: tuple[int, ...], expected: Welcome | str) -> None:
    """Goal: two nodes use the newest version that both support. This includes release 0.1.0, which
    announces only one number. How: a table of the peer's announcements.
    """
    verdict = answer(ME, Hello(spoken[0], "c", 7, None, 0, b"", *spoken[1:]), known)
    if isinstance(expected, Welcome):
        assert verdict == expected
    else:
        assert isinstance(verdict, HandshakeRejected) and expected in verdict.reason


def test_an_answer_in_an_unknown_version() -> None:
    """Goal: the connecting side hangs up as well."""
    assert objection(ME, Welcome(PROTOCOL_VERSION + 1, 7, None), None, known) is not None


def test_release_0_1_0_is_greeted_in_its_version() -> None:
    """Goal: it accepts version 1 only, and ignores what it does not know. How: the fields of the
    greeting that it reads.
    """
    reported = msgspec.msgpack.decode(msgspec.msgpack.encode(hello(ME, 3)))
    assert reported[:6] == [1, 1, "c", 7, {"id": 1, "generation": 5}, 3]
