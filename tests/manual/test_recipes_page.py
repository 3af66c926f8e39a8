"""The recipes of the manual do what their texts say. The code is that of the page."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

import pytest
from cryptography.fernet import Fernet

from tests.manual.pages import application, manual_page, page_module
from tests.manual.test_typescript_page import node_js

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


async def test_signals_arrive_in_order(restate) -> None:
    """Goal: one name takes several values. How: bid below, at and after the reserve."""
    await restate.register(application("recipes", "signals.py"))
    auction = await restate.send("Auction/run", 10)
    for amount in (3, 12, 20):
        await restate.call("Auction/bid", {"auction": auction.id, "amount": amount})
    assert await auction.attach() == 12


async def test_each_tenant_has_its_limit(restate) -> None:
    """Goal: only a tenant's own export makes it wait. How: two of one tenant, one of another."""
    recipe = page_module("recipes", "tenants.py")
    await restate.register(recipe["app"])
    await restate.set_rule("exports/*", concurrency=1)
    ids = [await recipe["order_export"](restate, tenant, "x") for tenant in "aab"]
    await asyncio.sleep(1)
    statuses = [(await restate.invocation(id).status()).status for id in ids]
    assert statuses == ["running", "pending", "running"]
    await restate.time.advance(5)
    assert (await restate.invocation(ids[1]).status()).status == "pending"


async def test_a_tenant_has_one_long_export_at_a_time(restate) -> None:
    """Goal: also beyond the inactivity timeout. How: as above, after half an hour."""
    recipe = page_module("recipes", "long_exports.py")
    await restate.register(recipe["app"])
    ids = [await recipe["order_export"](restate, tenant, "x") for tenant in "aab"]
    await restate.time.advance(1800)
    statuses = [(await restate.invocation(id).status()).status for id in ids]
    assert [status == "pending" for status in statuses] == [False, True, False]


async def test_a_key_has_one_pending_job(restate, capsys) -> None:
    """Goal: a burst runs once, and a later change again. How: count what is indexed."""
    recipe = page_module("recipes", "pending.py")
    await restate.register(recipe["app"])
    for burst in ((1, 1, 2, 1), (1,)):
        for document in burst:
            recipe["changed"](document)
        await asyncio.sleep(60)
    assert sorted(re.findall(r"indexed (\d)", capsys.readouterr().out)) == ["1", "1", "2"]


async def test_a_deadline_cancels_the_work(restate) -> None:
    """Goal: nothing runs past it. How: work that fits, work that does not, and a late start."""
    await restate.register(application("recipes", "deadline.py"))
    order = {"deadline": restate.time.now().timestamp() + 600}
    assert await restate.call("Reports/build_until", order | {"pages": 1}) == "done"
    for pages in (100, 0):
        with pytest.raises(Exception, match="the deadline has passed"):
            await restate.call("Reports/build_until", order | {"pages": pages})
    await restate.time.idle()
    assert [one.status for one in await restate.invocations()] == ["completed"] * 5


async def test_the_node_sees_no_plain_text(restate, monkeypatch) -> None:
    """Goal: only the application can read the values. How: search the journal of a job."""
    monkeypatch.setenv("PAYLOAD_KEYS", Fernet.generate_key().decode())
    recipe = page_module("recipes", "encrypted.py")
    await restate.register(recipe["app"])
    job = recipe["admit"].delay("Lovelace")
    assert await job.aresult() == "admitted Lovelace"
    stored = b"".join(row["raw"] or b"" for row in await restate.invocation(job.id).journal())
    assert stored.count(b"gAAAA") == 3 and b"Lovelace" not in stored


async def test_a_step_reads_the_tenant(restate) -> None:
    """Goal: the variable reaches a `def` step. How: call with the header, and without."""
    await restate.register(application("recipes", "around.py"))
    assert await restate.call("Billing/charge", headers={"tenant": "ada"}) == "charged ada"
    assert await restate.call("Billing/charge") == "charged nobody"
