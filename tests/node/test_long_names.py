"""The names and keys that a handler sends have a limit, unless they are stored already."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
import restate

from restate_node import testing
from restate_node.roles.worker.invoker import names
from restate_node.roles.worker.invoker.names import NAME_BYTES_MAX

flow = restate.Workflow("Flow")
USES = {
    "key": lambda ctx, name: ctx.generic_send("Flow", "nothing", b"", key=name),
    "idempotency key": lambda ctx, name: ctx.generic_send("Flow", "nothing", b"", "k", None, name),
    "set": lambda ctx, name: ctx.set(name, 1),
    "get": lambda ctx, name: ctx.get(name),
    "clear": lambda ctx, name: ctx.clear(name),
    "resolve": lambda ctx, name: ctx.promise(name).resolve(1),
    "peek": lambda ctx, name: ctx.promise(name).peek(),
    "step": lambda ctx, name: ctx.run_typed(name, lambda: 1),
    "sleep": lambda ctx, name: ctx.sleep(timedelta(0), name),
}


async def use(ctx: restate.WorkflowContext, how: str, size_bytes: int) -> None:
    if hasattr(result := USES[how](ctx, "\N{DEGREE SIGN}" * (size_bytes // 2)), "__await__"):
        await result


@flow.main()
async def run(ctx: restate.WorkflowContext, uses: list[list]) -> str:
    for how, size_bytes in uses:
        await (ctx.promise("go").value() if how == "wait" else use(ctx, how, size_bytes))
    ctx.set("value", "v" * 2 * NAME_BYTES_MAX)
    return "done"


@flow.handler()
async def nothing(ctx: restate.WorkflowSharedContext) -> None:
    pass


@flow.handler()
async def go(ctx: restate.WorkflowSharedContext) -> None:
    await ctx.promise("go").resolve(1)


def test_names_have_a_limit() -> None:
    """Goal: the longest name works, and a longer one ends the call. How: each kind of name."""

    async def main() -> None:
        async with testing.cluster(restate.app([flow])) as cluster:
            for number, how in enumerate(USES):
                assert await cluster.call(f"Flow/a{number}/run", [[how, NAME_BYTES_MAX]]) == "done"
                with pytest.raises(testing.HandlerFailed, match="65538 bytes: shorten it to 65536"):
                    await cluster.call(f"Flow/b{number}/run", [[how, NAME_BYTES_MAX + 2]])

    testing.run(main)


def test_stored_longer_names_still_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: data of earlier releases stays usable. How: the limit begins to hold within a call."""
    size_bytes = 2 * NAME_BYTES_MAX

    async def main() -> None:
        async with testing.cluster(restate.app([flow])) as cluster:
            monkeypatch.setattr(names, "NAME_BYTES_MAX", size_bytes)
            uses = [["set", size_bytes], ["resolve", size_bytes], ["wait", 0]]
            uses += [[how, size_bytes] for how in ("get", "set", "clear", "peek")]
            call = await cluster.send("Flow/a/run", uses)
            while (await call.status()).status != "suspended":  # noqa: ASYNC110
                await asyncio.sleep(10)
            monkeypatch.undo()
            await cluster.call("Flow/a/go")
            assert await call.attach() == "done"

    testing.run(main)
