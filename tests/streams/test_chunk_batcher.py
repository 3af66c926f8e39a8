"""When the chunks of a writer leave, in virtual time."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from restate_node import testing
from restate_node.client.streams.chunk_batcher import TICK_S, ChunkBatcher
from restate_node.client.streams.chunks import chunks_of
from restate_node.client.streams.destination import StreamDestination
from restate_node.runtime.link.requests import LinkResponse

ADDRESS = "http://node/restate/streams/a/b"


class SlowNode:
    """Each chunk is the time at which it was written."""

    def __init__(self, answer_s: float) -> None:
        self._answer_s = answer_s
        self.waits_s: list[float] = []

    async def post(self, path: str, body: bytes) -> LinkResponse:
        now_s = asyncio.get_running_loop().time()
        self.waits_s += [now_s - written_s for written_s in json.loads(body)["chunks"]]
        await asyncio.sleep(self._answer_s)
        return LinkResponse(204, b"")

    def run_for_thread(self, work: Any) -> None:
        raise AssertionError("the test has no threads")


@pytest.mark.parametrize("answer_s", [0.01, 0.08, 0.16])
def test_a_chunk_waits_for_a_tick_or_for_an_answer(answer_s: float) -> None:
    """Goal: it never waits for both in turn. How: a hundred words a second."""
    node = SlowNode(answer_s)

    async def write() -> None:
        batcher = ChunkBatcher(node, StreamDestination(ADDRESS), "answer", "17", 0)
        for _ in range(100):
            await batcher.write(*chunks_of(asyncio.get_running_loop().time()))
            await asyncio.sleep(0.01)
        await batcher.end()

    testing.run(write)
    assert len(node.waits_s) == 100 and max(node.waits_s) <= max(TICK_S, answer_s) + 0.005


def test_chunks_leave_while_their_writer_blocks_the_loop() -> None:
    """Goal: a client without `await` still streams. How: a clock that only the writer moves."""
    node = SlowNode(0)

    class Loop(asyncio.SelectorEventLoop):
        now_s = 0.0

        def time(self) -> float:
            return self.now_s

    async def write() -> None:
        batcher = ChunkBatcher(node, StreamDestination(ADDRESS), "answer", "17", 0)
        for _ in range(100):
            await batcher.write(*chunks_of(Loop.now_s))
            Loop.now_s += 0.02
        await batcher.end()

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(write())
    assert len(node.waits_s) == 100 and max(node.waits_s) <= 2 * TICK_S + 0.02
