"""Which callee `restatectl why` follows from a parent with many calls."""

from __future__ import annotations

import pytest

from restate_node.roles.admin.grpc.invocation_explainer import InvocationExplainer
from restate_node.wire.pb.operator_pb2 import Standing, Wait


class Explainer(InvocationExplainer):
    """The id of each callee is its status."""

    async def _row(self, table, invocation, columns):
        failure = "declined" if invocation == "backing-off" else None
        return None if invocation == "removed" else {"status": invocation, "last_failure": failure}


@pytest.mark.parametrize(
    ("callees", "followed"),
    [
        ("completed removed running pending", "running"),
        ("running completed backing-off", "backing-off"),
        ("running paused", "paused"),
        ("completed", None),
    ],
)
async def test_a_callee_that_is_still_open(callees: str, followed: str | None) -> None:
    """Goal: one that has ended since the journal was read explains nothing. How: a table."""
    standing = Standing(waits=[Wait(kind="call", invocation=one) for one in callees.split()])
    assert await Explainer(None, None)._blocker(standing) == followed
