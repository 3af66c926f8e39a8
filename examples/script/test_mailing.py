"""The mailing in virtual time."""

import asyncio

import mailing

ADDRESSES = [f"reader-{number}@example.com" for number in range(20)]


async def test_an_interrupted_mailing_goes_on(restate, monkeypatch):
    sent = []
    monkeypatch.setattr(mailing, "send_letter", lambda address: sent.append(address))
    script = await restate.register(mailing.app)
    started = await restate.send("Mailing/spring/run", ADDRESSES)
    await asyncio.sleep(5.5)
    with script.down():
        await asyncio.sleep(600)
    assert 0 < len(sent) < len(ADDRESSES)
    await started.attach()
    await restate.send("Mailing/spring/run", ADDRESSES)
    await asyncio.sleep(600)
    assert sent == ADDRESSES
