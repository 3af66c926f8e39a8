"""The chat in virtual time."""

import chat
import pytest
from pydantic_ai.models.function import DeltaToolCall

pytestmark = pytest.mark.restate(app=chat.app)


async def turn(restate, decisions: dict[str, bool]):
    call = await restate.send("Chat/a/ask", "My parcel is lost.")
    async for event in call.stream():
        match event.data:
            case {"approval": approval, "note": question}:
                await restate.resolve_awakeable(approval, decisions[question])
    return call


async def test_each_refund_needs_its_own_approval(restate, monkeypatch):
    async def greedy_model(messages, info):
        amounts = enumerate([40, 4000])
        calls = {
            index: DeltaToolCall("refund", f'{{"euros": {euros}}}') for index, euros in amounts
        }
        yield calls if len(messages) == 1 else "Done."

    monkeypatch.setattr(chat.model, "stream_function", greedy_model)
    await turn(restate, {"Refund 40 euros?": True, "Refund 4000 euros?": False})
    (shown,) = await restate.call("Chat/a/history")
    assert shown["answer"] == [
        {"note": "refund of 40 euros is on its way"},
        {"note": "refund of 4000 euros was declined"},
        "Done.",
    ]


@pytest.mark.parametrize("stop_at", ["sorry", "euros?", "Your"])
async def test_a_stopped_turn_remembers_its_refund(restate, stop_at):
    for _ in range(2):
        call = await restate.send("Chat/a/ask", "My parcel is lost.")
        async for event in call.stream():
            if stop_at in str(event.data):
                await call.cancel()
            elif "approval" in event.data:
                await restate.resolve_awakeable(event.data["approval"], True)
    await turn(restate, {"Refund 40 euros?": False})
    *stopped, last = await restate.call("Chat/a/history")
    paid = {"note": "refund of 40 euros is on its way"}
    assert [one["answer"].count(paid) for one in stopped] == [stop_at == "Your"] * 2
    assert last["is_answered"]


async def test_later_turns_have_no_larger_journals(restate, monkeypatch):
    monkeypatch.setattr(chat, "CONTEXT_TURNS", 1)
    calls = [await turn(restate, {"Refund 40 euros?": False}) for _ in range(3)]
    first, second, third = [len(str(await call.journal())) for call in calls]
    assert first < second == pytest.approx(third, rel=0.02)
