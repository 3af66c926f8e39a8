"""The agent in virtual time."""

import pytest
import support
from pydantic_ai.models.test import TestModel as Model

pytestmark = pytest.mark.restate(app=support.app)


async def test_the_answer_has_the_result_of_the_tool(restate):
    assert "arrives on Tuesday" in await restate.call("Support/ask", "Where is my order?")


async def test_a_failing_tool_costs_no_further_request_to_the_model(restate, monkeypatch):
    requests, request = [], Model.request
    errors = [ConnectionError("the carrier is down")] * 3

    async def counted_request(*arguments):
        requests.append(arguments)
        return await request(*arguments)

    async def ask_carrier(order):
        if errors:
            raise errors.pop()
        return "arrives on Friday"

    monkeypatch.setattr(Model, "request", counted_request)
    monkeypatch.setattr(support, "ask_carrier", ask_carrier)
    assert "arrives on Friday" in await restate.call("Support/ask", "Where is my order?")
    assert len(requests) == 2  # One chooses the tool, and one writes the answer.
