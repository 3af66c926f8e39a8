"""Large objects become lazy by themselves, and their handlers of the real SDK see no change."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
import restate as sdk

from restate_node.testing import Cluster

store = sdk.VirtualObject("Store")
LARGE = 1100


@store.handler()
async def fill(ctx: sdk.ObjectContext, count: int) -> None:
    for number in range(count):
        ctx.set(f"k{number}", number)


@store.handler()
async def fill_one(ctx: sdk.ObjectContext, size: int) -> None:
    ctx.set("k1", 1)
    ctx.set("large", "x" * size)


@store.handler()
async def read(ctx: sdk.ObjectContext) -> list[int | None]:
    return [await ctx.get("k1"), await ctx.get("absent")]


@store.handler(kind="shared")
async def share(ctx: sdk.ObjectSharedContext) -> list[int | None]:
    return [await ctx.get("k1"), await ctx.get("absent")]


@store.handler(enable_lazy_state=False)
async def insist(ctx: sdk.ObjectContext) -> list[int | None]:
    return [await ctx.get("k1"), await ctx.get("absent")]


@store.handler()
async def resize(ctx: sdk.ObjectContext, count: int) -> list[int | None]:
    first = await ctx.get("k1")
    ctx.clear_all()
    await fill(ctx, count)
    await ctx.sleep(timedelta(hours=1))
    return [first, len(await ctx.state_keys())]


@store.handler()
async def together(ctx: sdk.ObjectContext, count: int) -> int:
    nap = ctx.sleep(timedelta(milliseconds=50))
    _, *values = await asyncio.gather(nap, *(ctx.get(f"k{number}") for number in range(count)))
    return sum(values)


pytestmark = pytest.mark.restate(app=sdk.app([store]))


async def reads_of(restate: Cluster, target: str, argument: object = None) -> tuple[object, str]:
    """The result, and how the first read was made."""
    sent = await restate.send(target, argument)
    result = await sent.attach()
    return result, (await sent.journal())[1]["entry_type"].removeprefix("Command: ")


async def test_who_reads_lazily(restate: Cluster) -> None:
    """Goal: by entries and by bytes. Not a shared handler, and not one that says otherwise."""
    await restate.call("Store/small/fill", 1000)
    await restate.call("Store/many/fill", LARGE)
    await restate.call("Store/big/fill_one", 2_000_000)
    for target, kind in {
        "small/read": "GetEagerState",
        "many/read": "GetLazyState",
        "big/read": "GetLazyState",
        "many/share": "GetEagerState",
        "many/insist": "GetEagerState",
    }.items():
        assert await reads_of(restate, f"Store/{target}") == ([1, None], kind), target


@pytest.mark.parametrize(
    ("before", "after", "kind"), [(2, LARGE, "GetEagerState"), (LARGE, 2, "GetLazyState")]
)
async def test_the_size_changes_between_attempts(
    restate: Cluster, before: int, after: int, kind: str
) -> None:
    """Goal: the replay fits. How: the handler resizes its object, and is suspended."""
    await restate.call("Store/a/fill", before)
    assert await reads_of(restate, "Store/a/resize", after) == ([1, after], kind)


@pytest.mark.parametrize("count", [1, 3, 60])
async def test_tasks_that_read_at_once_do_not_stall(restate: Cluster, count: int) -> None:
    """Goal: no task of the SDK sleeps on its answer until the inactivity timeout. How: gather
    lazy reads and a short sleep.
    """
    await restate.call("Store/a/fill", LARGE)
    async with asyncio.timeout(1):
        assert await restate.call("Store/a/together", count) == sum(range(count))
