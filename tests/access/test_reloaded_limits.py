"""Limits and timeouts that a running node applies, on a simulated one."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import restate as sdk

from restate_node.node.config.loading import load_config
from restate_node.node.process.build import build_node
from restate_node.node.reloading.config_diff import restart_keys, with_reloaded
from restate_node.node.reloading.live_settings import Settings
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.services import EndpointAddress
from restate_node.testing import Cluster
from tests.waiting import until

slow = sdk.Service("Slow")


@slow.handler()
async def wait(ctx: sdk.Context) -> None:
    await ctx.awakeable(type_hint=str)[1]


@slow.handler()
async def fail(ctx: sdk.Context) -> None:
    raise ValueError


async def reload(cluster: Cluster, text: str) -> None:
    machine: Any = cluster._machines.find("n1")
    before, wanted = (load_config(["-c", "f"], {}, lambda _, t=t: t).options for t in ("", text))
    assert restart_keys(before, wanted) == []

    async def apply() -> None:
        machine.node.live.apply(Settings(with_reloaded(machine.node.options, wanted)))

    await cluster._machines.processes.spawn(machine.incarnation, apply(), "reload")


@pytest.mark.restate(app=sdk.app([slow]))
async def test_the_limit_of_invocations(restate: Cluster) -> None:
    """Goal: a lower limit holds calls back, and a higher one starts them. How: three calls."""
    await reload(restate, "worker.invoker.concurrent-invocations-limit = 1")
    sent = [await restate.send("Slow/wait") for _ in range(3)]
    for limit, running in ((1, 1), (3, 3)):
        await reload(restate, f"worker.invoker.concurrent-invocations-limit = {limit}")
        await asyncio.sleep(1)
        assert [(await one.status()).status for one in sent].count("running") == running


@pytest.mark.restate(app=sdk.app([slow]))
async def test_timeouts_and_retries(restate: Cluster) -> None:
    """Goal: new attempts use new defaults, also for handlers that have run before. How: the same
    calls before and after.
    """

    async def have(sent: list[Any], statuses: list[str]) -> bool:
        return [(await one.status()).status for one in sent] == statuses

    short = 'worker.invoker.inactivity-timeout = "1s"\ndefault-retry-policy.max-attempts = 1'
    for text, statuses in (("", ["running", "backing-off"]), (short, ["suspended", "paused"])):
        await reload(restate, text)
        sent = [await restate.send(f"Slow/{handler}") for handler in ("wait", "fail")]
        assert await until(partial(have, sent, statuses)) < 10


async def test_the_line_for_connections_grows_with_the_limit(tmp_path: Path) -> None:
    """Goal: no attempt fails because a node has started with a low limit, or has one again. How:
    a node with real ports, and the line of a service that it has called before.
    """
    flags = ["--base-dir", str(tmp_path), "-c", "f"]
    limit = "worker.invoker.concurrent-invocations-limit = "
    low, high = (load_config(flags, {}, lambda _, n=n: limit + n).options for n in ("10", "24000"))
    node: Any = build_node(low, DataPlane(), 1 << 30)
    transport = node.ports.services._services
    pools = [transport._add_pool(EndpointAddress("http://127.0.0.1:1"))]
    assert pools[0].waiting_exchanges_max < 9000
    for options in (high, low):
        node.live.apply(Settings(options))
        pools.append(transport._add_pool(EndpointAddress(f"http://127.0.0.1:{len(pools) + 1}")))
        assert all(pool.waiting_exchanges_max > 24_000 for pool in pools)
    await node.closing.aclose()
