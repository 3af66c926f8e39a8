"""A Pydantic AI agent whose requests to the model, and whose tools, survive a crash.

    python support.py "Where is my order?"

It runs on Pydantic AI's test model, which needs no key: it calls each tool once, and answers with
their results. For a real model, give `Agent` its name instead.
"""

import asyncio
import sys

import restate
from pydantic_ai import Agent
from pydantic_ai.models.test import TestModel
from restate.ext.pydantic import RestateAgent, restate_context

import restate_node

agent = Agent(TestModel(), instructions="Help the customers of a shop.")


async def ask_carrier(order: str) -> str:
    """Call the carrier's API here. If it raises, the step is retried."""
    return "arrives on Tuesday"


@agent.tool_plain
async def track_parcel(order: str) -> str:
    """Find out where the parcel of an order is."""
    return await restate_context().run_typed("ask carrier", ask_carrier, order=order)


durable_agent = RestateAgent(agent)
support = restate.Service("Support")


@support.handler()
async def ask(ctx: restate.Context, question: str) -> str:
    return (await durable_agent.run(question)).output


app = restate.app([support])


async def main(question: str) -> None:
    async with restate_node.embedded(app, "restate-data") as node:
        print(await node.client.service_call(ask, question))


if __name__ == "__main__":
    asyncio.run(main(" ".join(sys.argv[1:]) or "Where is my order?"))
