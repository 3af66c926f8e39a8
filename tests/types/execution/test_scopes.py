"""Which texts are scopes and limit keys, and what a scope does to ids."""

from __future__ import annotations

import pytest

from restate_node.types.execution.scopes import BadScope, parse_limit_key, parse_scope
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.texts.textual_ids import InvocationId


@pytest.mark.parametrize(
    "text", ["", "x" * 37, "*", "a/b", "a b", "ü", "a\n", "x" * 100_000], ids=len
)
def test_malformed_scopes(text: str) -> None:
    """Goal: the error is one short line. How: table."""
    with pytest.raises(BadScope, match=r"^bad scope value: .{1,200}$"):
        parse_scope(text)


@pytest.mark.parametrize(
    ("text", "limit_key"),
    [(None, None), ("", None), ("a/", "a"), ("A_.-9/b/", "A_.-9/b"), ("x" * 36, "x" * 36)],
)
def test_limit_keys(text: str | None, limit_key: str | None) -> None:
    """Goal: each limit key has one spelling. How: table."""
    assert parse_limit_key(text, "s") == limit_key


@pytest.mark.parametrize("text", ["a/b/c", "a//b", "/a", "a//", "/", "a/*", "a/" + "x" * 37])
def test_malformed_limit_keys(text: str) -> None:
    """Goal: they are rejected. How: table."""
    with pytest.raises(BadScope, match="invalid limit-key"):
        parse_limit_key(text, "s")


def test_a_scope_has_one_partition_key() -> None:
    """Goal: one leader sees all calls of a scope. How: vary everything else."""
    keys = {
        Target(kind, name, "h", name, "s").partition_key(idempotency_key, bucket)
        for kind in TargetKind
        for name, idempotency_key, bucket in [("a", None, 1), ("b", None, 2), ("c", "once", 3)]
    }
    assert len(keys) == 1


@pytest.mark.parametrize(
    ("target", "uuid"),
    [
        (Target(TargetKind.WORKFLOW_RUN, "Errand", "run", "k", "s"), "2tm9C554iOHYWnJgaQJPbd"),
        (Target(TargetKind.SERVICE, "Work", "echo", "", "s"), "2qc31VOiYjRatybguNNTc1"),
        (Target(TargetKind.OBJECT_SHARED, "Item", "add", "o", "s"), "46dwTiDgHWEFMSYAWFJTJq"),
    ],
)
def test_ids_are_those_of_restate(target: Target, uuid: str) -> None:
    """Goal: ids never change. How: compare with answers of `/restate/lookup` on 1.8.1."""
    known = InvocationId.parse("inv_11110Rzeqthr" + uuid)
    assert (target.partition_key("k", 0), target.known_uuid("k")) == (
        known.partition_key,
        known.uuid,
    )
