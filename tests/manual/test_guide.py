"""The pages of the programmer's guide do what their texts say. The code is that of the pages."""

from __future__ import annotations

import asyncio
import re
from datetime import timedelta
from operator import attrgetter
from typing import Any

import pytest
import restate as sdk

from restate_node.runtime.manual import page_files
from restate_node.testing import HandlerFailed
from tests.manual.pages import application


def test_the_sdk_has_the_classes_that_the_manual_names() -> None:
    """Goal: names in prose work as written. How: look up each one in the SDK."""
    manual = "".join(page.read_text("utf-8") for page in page_files().values())
    names = re.findall(r"`restate\.((?:exceptions\.)?[A-Z]\w+)", manual)
    assert all(attrgetter(*names)(sdk))


async def test_a_replay_keeps_the_code(restate, capsys) -> None:
    """Goal: two mails with one code. How: the service crashes during the sleep."""
    service = await restate.register(application("replay", "trial.py"))
    sent = await restate.send("Trial/begin", "ada")
    await restate.time.advance(timedelta(days=1))
    with service.down():
        await asyncio.sleep(1)
    await sent.attach()
    welcome, reminder = capsys.readouterr().out.splitlines()
    assert welcome == reminder


async def test_a_workflow_runs_once_within_its_retention(restate) -> None:
    """Goal: one bonus for a key, until it expires. How: repeat at once, and after two days."""
    await restate.register(application("service-types", "kinds.py"))
    await restate.call("Signup/ada/run")
    with pytest.raises(HandlerFailed, match="409"):
        await restate.call("Signup/ada/run")
    assert await restate.call("Account/ada/balance") == 500
    assert await restate.call("Signup/ada/status") == "complete"
    await restate.time.advance(timedelta(days=2))
    await restate.call("Signup/ada/run")
    assert await restate.call("Account/ada/balance") == 1000


async def test_a_quote_falls_back(restate) -> None:
    """Goal: each error takes its way. How: the weight makes the carrier fail, hang or answer."""
    asked: list[int] = []

    async def ask_carrier(grams: int) -> int:
        asked.append(grams)
        if grams == 1:
            raise ConnectionError
        await asyncio.sleep(grams)
        return 7

    await restate.register(application("error-handling", "quotes.py", ask_carrier=ask_carrier))
    prices = [await restate.call("Shipping/quick_quote", grams) for grams in (1, 2, 30)]
    assert (prices, asked) == ([900, 7, 900], [1, 1, 1, 2, 30])
    with pytest.raises(HandlerFailed, match="400"):
        await restate.call("Shipping/quick_quote", 0)
    sent = await restate.send("Shipping/quote", 30)
    await asyncio.sleep(1)
    await sent.cancel()
    with pytest.raises(HandlerFailed, match="409"):
        await sent.attach()


@pytest.mark.parametrize("end", ["refused", "outage", "cancel", "kill"])
async def test_a_saga_compensates(restate, capsys, end: str) -> None:
    """Goal: the table of the page. How: end the last reservation in each way."""

    async def reserve(part: str, booking_id: str) -> None:
        if part == "yacht":
            await asyncio.sleep(5)
            raise ConnectionError

    replaced = {} if end == "refused" else {"reserve": reserve}
    await restate.register(application("sagas", "trip.py", **replaced))
    sent = await restate.send("Trips/book", ["flight", "hotel", "yacht"])
    if end in ("cancel", "kill"):
        await asyncio.sleep(1)
        await getattr(sent, end)()
    with pytest.raises(HandlerFailed):
        await sent.attach()
    released = [part.strip() for part in capsys.readouterr().out.split("released")[1:]]
    assert released == ([] if end == "kill" else ["yacht", "hotel", "flight"])


async def test_the_first_decision_counts(restate, capsys) -> None:
    """Goal: reminders end with a decision or a timeout. How: decide early, late and never."""
    await restate.register(application("external-events", "expense.py"))
    await restate.call("Expense/early/decide", False)
    runs = [await restate.send(f"Expense/{key}/run") for key in ("early", "late", "never")]
    await restate.time.idle()
    assert await runs[0].attach() == "rejected"
    await restate.time.advance(timedelta(days=3))
    await restate.call("Expense/late/decide", True)
    with pytest.raises(HandlerFailed, match="409"):
        await restate.call("Expense/late/decide", False)
    assert [await run.attach() for run in runs[1:]] == ["approved", "expired"]
    printed = capsys.readouterr().out
    assert [printed.count(key) for key in ("early", "late", "never")] == [1, 2, 3]


async def test_a_webhook_ends_the_wait(restate, capsys) -> None:
    """Goal: a result, an error and silence reach the handler. How: use the id that it prints."""

    async def encode(**event: str) -> Any:
        sent = await restate.send("Videos/encode", "in.mov")
        await asyncio.sleep(600)
        callback_id = capsys.readouterr().out.split()[-1]
        if event:
            await restate.call("Videos/webhook", {"callback_id": callback_id, **event})
        return await sent.attach()

    await restate.register(application("external-events", "video.py"))
    assert await encode(url="out.mp4") == "out.mp4"
    with pytest.raises(HandlerFailed, match="bad codec"):
        await encode(error="bad codec")
    with pytest.raises(HandlerFailed, match="did not call back"):
        await encode()


async def test_a_fan_out_keeps_its_order_and_limit(restate) -> None:
    """Goal: twenty photos take two seconds. How: virtual time."""
    await restate.register(application("parallel", "albums.py"))
    photos = [str(number) for number in range(20)]
    before = restate.time.now()
    assert await restate.call("Albums/publish", photos) == [
        [f"{photo}-200", f"{photo}-800"] for photo in photos
    ]
    assert (restate.time.now() - before).seconds == 2


async def test_a_reader_gets_the_words(restate) -> None:
    """Goal: the stream has the text of the result. How: read it to its end."""
    await restate.register(application("streams", "answers.py"))
    sent = await restate.send("Chat/answer", "hi")
    *words, end = [event.data async for event in sent.stream()]
    assert "".join(words) == end["output"] == "You said hi"
