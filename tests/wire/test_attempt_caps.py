"""An invocation's cap on attempts in records: no byte while it is unset."""

from __future__ import annotations

import msgspec
import pytest

from restate_node.types.execution.invocations import (
    Retention,
)


@pytest.mark.parametrize("numbers", [(), (0, 0), (5, 0), (5, 4)])
def test_a_retention_without_a_cap_keeps_its_bytes(numbers: tuple[int, ...]) -> None:
    """Goal: replicas of two releases write equal rows. How: also values that equal the defaults."""
    assert msgspec.msgpack.encode(Retention(*numbers)) == msgspec.msgpack.encode(numbers or (0, 0))
