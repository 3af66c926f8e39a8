"""Real programs that end with an exception."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, end, run

pytestmark = [pytest.mark.slow, pytest.mark.process]

PROGRAM = """
import asyncio, sys, restate, restate_node

address, form, divisor = sys.argv[1:]
shop = restate.Service("Shop")

@shop.handler()
async def order(ctx) -> None: ...

block = restate_node.connect(restate.app([shop]), address, name="shop", version=f"v{divisor}")

async def main():
    async with block:
        1 / int(divisor)

if form == "async with":
    asyncio.run(main())
elif form == "with":
    with block:
        1 / int(divisor)
else:
    block.start()
    1 / int(divisor)
"""


def test_doctor_counts_an_exception_in_each_form(tmp_path: Path) -> None:
    """Goal: and no normal end. How: three programs of each version; those of v0 divide by zero."""
    (port,) = free_ports(1)
    node = NodeProcess(tmp_path, "n1", tables=[f"workers.bind-port = {port}"])
    try:
        node.start().wait_ready()
        for divisor in "10":
            for form in ("async with", "with", "start"):
                assert "crash loop" not in node.ctl("doctor").out
                done = run(
                    ["python", "-c", PROGRAM, f"http://{HOST}:{port}", form, divisor], tmp_path
                )
                assert done.code == (divisor == "0"), done.err
        assert "connect://shop/v0 is in a crash loop" in node.ctl("doctor").out
    finally:
        end([node])
