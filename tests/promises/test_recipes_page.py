"""The recipes of the manual do what their texts say. The code is that of the page."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

import pytest

from tests.promises.pages import application, manual_page
from tests.promises.test_typescript_page import node_js

PAGE = manual_page("recipes")


async def test_progress_shows_while_the_workflow_runs(restate) -> None:
    """Goal: a page sees the middle and each kind of end. How: read in virtual time."""
    await restate.register(application("recipes", "progress.py"))
    whole, cancelled = [await restate.send(f"Export/{key}/run", 10) for key in "ab"]
    async for event in cancelled.stream():
        if event.data == 30:
            await cancelled.cancel()
    assert event.data["status"] == "failed"
    *percents, end = [event.data async for event in whole.stream()]
    assert (percents, end["status"]) == (list(range(10, 101, 10)), "succeeded")


@pytest.mark.slow
@pytest.mark.restate(time="real")
async def test_the_script_follows_to_the_end(restate, tmp_path: Path) -> None:
    """Goal: the JavaScript works with the ingress. How: Node.js runs it."""
    await restate.register(application("recipes", "progress.py"))
    (follow,) = re.findall(r"```js\n(.*?)```", PAGE, re.DOTALL)
    url = f"{restate.ingress_url.rstrip('/')}/restate/workflow/Export/a/stream"
    script = f"{follow} follow('{url}', (progress) => console.log(JSON.stringify(progress)))"
    node = await asyncio.create_subprocess_exec(
        *("node", "--experimental-eventsource", "-e", script),
        env={"PATH": node_js(tmp_path / "programs")},
        stdout=-1,
    )
    await restate.send("Export/a/run", 2)
    printed, _ = await node.communicate()
    assert list(map(json.loads, printed.splitlines())) == [50, 100, "succeeded"]


async def test_debouncing_acts_once_for_a_burst(restate) -> None:
    """Goal: the last change of each burst counts, for each name. How: pauses of 3 and 8 seconds."""
    indexed: list[str] = []

    async def index(name: str, text: str) -> None:
        indexed.append(f"{name}={text}")

    await restate.register(application("recipes", "debounce.py", index=index))
    await restate.call("Document/b/changed", "only")
    for text, pause_s in (("1", 3), ("2", 3), ("3", 8), ("4", 8)):
        await restate.call("Document/a/changed", text)
        await asyncio.sleep(pause_s)
    assert indexed == ["b=only", "a=3", "a=4"]
    assert await restate.state("Document", "a") == {}


@pytest.mark.restate(nodes=3)
async def test_batches_end_by_size_or_by_time(restate) -> None:
    """Goal: each item is in one batch, and an old timer ends no new batch. How: a full batch, then
    three items across its timer and a crash.
    """
    batches: list[list[int]] = []

    async def insert(items: list[dict[str, int]]) -> None:
        batches.append([item["n"] for item in items])

    await restate.register(application("recipes", "batch.py", insert=insert, ITEMS_MAX=4))
    for number, pause_s in enumerate((0, 0, 0, 7, 5, 0, 0)):
        await restate.call("Batcher/a/add", {"n": number})
        await asyncio.sleep(pause_s)
    assert batches == [[0, 1, 2, 3]]
    restate.kill(restate.leader("a"))
    await asyncio.sleep(60)
    assert batches == [[0, 1, 2, 3], [4, 5, 6]]
