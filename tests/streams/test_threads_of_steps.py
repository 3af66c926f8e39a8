"""Steps that use real threads or further loops, with an embedded node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from pathlib import Path
from typing import Any

import pytest
import restate

import restate_node
from restate_node.client.streams.writers import DETACHED
from restate_node.embedding import EmbeddingError
from tests.streams.readers import text_of
from tests.waiting import WAIT_S_MAX

pytestmark = pytest.mark.process

ONE_ATTEMPT = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")
teller = restate.Service("Teller", invocation_retry_policy=ONE_ATTEMPT)


def tell(ctx: restate.Context) -> None:
    with restate_node.stream(ctx, "answer") as out:
        out.write("a")


def pool_opens_the_block(ctx: restate.Context) -> None:
    with ThreadPoolExecutor() as pool:
        pool.submit(tell, ctx).result()


def pool_gets_the_context(ctx: restate.Context) -> None:
    with ThreadPoolExecutor() as pool:
        pool.submit(copy_context().run, tell, ctx).result()


def pool_gets_the_writer(ctx: restate.Context) -> None:
    with restate_node.stream(ctx, "answer") as out, ThreadPoolExecutor() as pool:
        list(pool.map(out.write, "aaa"))


def own_loop_opens_the_block(ctx: restate.Context) -> None:
    async def write() -> None:
        async with restate_node.stream(ctx, "answer") as out:
            for word in "abc":
                await out.write(word)

    asyncio.run(write())


async def own_loop_gets_the_writer(ctx: restate.Context) -> None:
    async with restate_node.stream(ctx, "answer") as out:
        for word in "abc":
            await asyncio.to_thread(asyncio.run, out.write(word))


TEXTS: dict[Callable[..., Any], str] = {
    pool_gets_the_context: "a",
    pool_gets_the_writer: "aaa",
    own_loop_opens_the_block: "abc",
    own_loop_gets_the_writer: "abc",
}


@teller.handler()
async def ask(ctx: restate.Context, step: str) -> None:
    await ctx.run_typed("ask", globals()[step], ctx=ctx)


@teller.handler()
async def wait(ctx: restate.Context, _: str) -> None:
    await ctx.run_typed("tell", tell, ctx=ctx)
    await ctx.awakeable()[1]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    with restate_node.embedded(restate.app([teller]), tmp_path_factory.mktemp("data")) as node:
        yield node


def events_of(node: Any, step: Callable[..., Any]) -> list[Any]:
    return list(node.stream(node.client.service_send(ask, step.__name__).invocation_id))


@pytest.mark.slow_after(1)
@pytest.mark.parametrize("step", TEXTS)
def test_a_step_writes_from_other_threads(node: Any, step: Callable[..., Any]) -> None:
    """Goal: any thread and any loop may write for a step. How: a table."""
    *chunks, end = events_of(node, step)
    assert (text_of(chunks), end.data["status"]) == ({"answer": TEXTS[step]}, "succeeded")


def test_a_thread_without_its_step_opens_no_block(node: Any) -> None:
    """Goal: text that no retry could take back is refused. How: the error of the attempt."""
    (end,) = events_of(node, pool_opens_the_block)
    assert DETACHED in end.data["error"]["message"]


@pytest.mark.slow
def test_a_reader_learns_that_the_node_is_closed(tmp_path: Path) -> None:
    """Goal: it gets the error of all other calls. How: leave the block while a thread reads."""
    with ThreadPoolExecutor() as pool:
        with restate_node.embedded(restate.app([teller]), tmp_path) as node:
            events = node.stream(node.client.service_send(wait, "").invocation_id)
            next(events)
            reading = pool.submit(list, events)
            node.invocations()
        with pytest.raises(EmbeddingError, match="the node is closed"):
            reading.result(WAIT_S_MAX)
