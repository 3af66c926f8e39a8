"""Calls beside a scan that takes long, in virtual time."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.worker.queries.fields import TableLayout
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.messages.invocations import ReadRows
from restate_node.types.messages.processors import PatchState
from tests.roles.worker.invocation_playground import Playground, submit
from tests.roles.worker.worker_world import P0, World, run

KEYS = 3000
SCANS = 8
"""As many as one query reads at a time."""


@pytest.mark.parametrize("row_s", [0.000_02, 0.000_2])
def test_a_long_scan_does_not_delay_calls(row_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a call waits for a few pages, not for the scan. How: decoding a row takes virtual time,
    during which the loop does nothing else.
    """
    decode = TableLayout.rows

    def slowly(layout, batch, names):
        asyncio.get_running_loop()._now += row_s * len(batch)
        return decode(layout, batch, names)

    monkeypatch.setattr(TableLayout, "rows", slowly)

    async def nothing(_: SdkContext) -> bytes:
        return b""

    async def main(world: World) -> None:
        play, loop = Playground(world, {"Greeter/nothing": nothing}), asyncio.get_running_loop()
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        await worker.ask(PatchState(P0, "Counter", "k", {f"k{at}": b"" for at in range(KEYS)}))
        await world.caught_up(worker)

        async def scan() -> int:
            count, after = 0, b""
            while after is not None:
                page = await worker.ask(ReadRows(P0, "state", after, columns=("key",)))
                count, after = count + len(page.rows), page.after
            return count

        async def call_s() -> float:
            began_s = loop.time()
            await submit(worker, play.call("Greeter", "nothing"))
            return loop.time() - began_s

        alone_s, beside_s = max([await call_s() for _ in range(5)]), []
        scans = asyncio.gather(*(scan() for _ in range(SCANS)))
        while not scans.done():
            beside_s.append(await call_s())
            await asyncio.sleep(0.02)
        assert scans.result() == [KEYS] * SCANS
        assert len(beside_s) > 10 and max(beside_s) < alone_s + 0.05

    run(main, 1)
