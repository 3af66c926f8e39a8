"""A week of the pipeline in virtual time."""

from collections import Counter
from datetime import timedelta

import documents
import pytest

from restate_node.testing import HandlerFailed


def upload(tenant: str, pages: int) -> documents.Upload:
    return documents.Upload(tenant=tenant, pages=[f"{tenant}-{n}" for n in range(pages)])


async def test_a_week(restate, monkeypatch, capsys):
    workers = await restate.register(documents.app)
    await restate.set_rule("model", rate=60, per="minute", burst=1)
    await restate.set_rule("model/*", concurrency=5)
    monkeypatch.setenv("REFUSED_PAGES", "acme-120 acme-150 acme-199")

    # Friday. A small tenant does not wait for the backlog of a large one.
    large = await restate.send("Document/report/run", upload("acme", 200))
    await restate.time.advance(10)
    small = await restate.send("Document/letter/run", upload("globex", 5))
    await restate.time.advance(20)
    assert await restate.call("Document/letter/progress") == "waits for approval"
    assert (await restate.call("Document/report/progress")).endswith("0 of 200 pages")
    await restate.call("Document/letter/approve", True)
    assert len(await small.attach()) == 5

    # A deploy in mid-run. Later, three pages fail.
    workers.crash()
    workers.start(documents.app)
    with pytest.raises(HandlerFailed, match="refused acme-120"):
        await large.attach()

    # Monday. The cause is gone, and the run goes on under its key.
    await restate.time.advance(timedelta(days=3))
    monkeypatch.delenv("REFUSED_PAGES")
    await large.retry()
    await restate.call("Document/report/approve", True)
    assert await large.attach() == [f"ACME-{n}" for n in range(200)]
    paid = Counter(capsys.readouterr().out.replace("paid for ", "").split())
    assert {page for page in paid if paid[page] > 1} == {"acme-120", "acme-150", "acme-199"}
