"""The chat in virtual time."""

import chat
import pytest

pytestmark = pytest.mark.restate(app=chat.app)


async def test_a_declined_refund(restate):
    call, parts = await restate.send("Chat/a/run", "My parcel is lost."), {}
    async for event in call.stream():
        if event.kind == "chunk":
            parts.setdefault(event.part, []).append(event.data)
        if event.data == {"question": "Refund 40 euros?"}:
            await restate.send("Chat/a/decide", {"approval": event.part, "approved": False})
    assert list(parts)[::2] == ["answer-1", "answer-2"]
    assert "".join(parts["answer-2"]) == event.data["output"] == "Your refund was declined. "
