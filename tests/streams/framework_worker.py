"""Serves the code of docs/building/agents.md. Its argument is a directory or an address."""

import asyncio
import re
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import restate
from restate import agents
from restate.extensions import current_context

import restate_node

PAGE = Path(__file__).parents[2] / "docs/building/agents.md"
chat = restate.Service("Chat", inactivity_timeout=timedelta(seconds=2))


async def wait() -> str:
    """Wait for a person."""
    ctx: Any = current_context()
    return await ctx.signal("go")


def load(code: str) -> dict[str, Any]:
    names = {"restate_node": restate_node, "MODEL": "m", "tools": [wait], "__name__": __name__}
    names["session_tools"] = [agents.call(wait_for_session, name="wait", description="Wait.")]
    exec(code, names)
    return names


@chat.handler()
async def wait_for_session(ctx: restate.Context) -> str:
    return await wait()


@chat.handler()
async def go(ctx: restate.Context, invocation: str) -> None:
    ctx.resolve_signal(invocation, "go", "done")


*blocks, session = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
with_openai, with_pydantic, with_langchain, with_agents = (load(one)["answer"] for one in blocks)


@chat.handler()
async def openai(ctx: restate.Context, question: str) -> str:
    first = await with_openai(ctx, question)
    await wait()
    return first + await with_openai(ctx, question)


@chat.handler()
async def pydantic(ctx: restate.Context, question: str) -> str:
    messages = (await with_pydantic(ctx, question)).all_messages()
    return "".join(one.text for one in messages if one.kind == "response")


@chat.handler()
async def langchain(ctx: restate.Context, question: str) -> str:
    messages = (await with_langchain(ctx, question))["messages"]
    return "".join(one.text for one in messages if one.type == "ai")


@chat.handler()
async def openai_agents(ctx: restate.Context, question: str) -> str:
    responses = (await with_agents(ctx, question)).raw_responses
    return "".join(one.output[0].content[0].text for one in responses)


async def main(place: str) -> None:
    app = restate.app([chat, load(blocks[1] + session)["assistant"]])
    if place.startswith("http://"):
        block = restate_node.connect(app, place, name="chat", version="1")
    else:
        block = restate_node.embedded(app, place, version="1")
    async with block:
        print("ready", flush=True)
        await asyncio.Future()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
