"""The number of ingress processes, and their memory."""

from __future__ import annotations

import pytest

from restate_node.protocol.process_plan import ProcessPlan, plan_processes
from restate_node.types.options.settings import MEBIBYTE


@pytest.mark.parametrize(
    ("configured", "cores", "free", "count", "each", "main"),
    [
        pytest.param(None, 1, 8192, 0, 0, 8192, id="one core"),
        pytest.param(None, 2, 8192, 1, 1024, 7168, id="two cores"),
        pytest.param(None, 64, 24576, 3, 1024, 21504, id="many cores"),
        pytest.param(None, 64, 2048, 1, 256, 1792, id="memory for one"),
        pytest.param(None, 64, 1024, 0, 0, 1024, id="memory for none"),
        pytest.param(1, 64, 8192, 0, 0, 8192, id="switched off"),
        pytest.param(3, 1, 1024, 2, 192, 640, id="the operator decides"),
        pytest.param(9, 1, 1024, 8, 64, 512, id="the main process keeps half"),
    ],
)
def test_plans(configured, cores, free, count, each, main) -> None:
    """Goal: all processes together stay within the memory. Method: a table, in MiB."""
    expected = ProcessPlan(count, each * MEBIBYTE, main * MEBIBYTE)
    assert plan_processes(configured, cores, free * MEBIBYTE) == expected
