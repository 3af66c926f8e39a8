"""A chat page whose answers appear as they are written. Start it with `uvicorn chat:api`.

The agent runs on a stub that needs no key. For a real model, give `Agent` its name instead.
"""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

import restate
from fastapi import Body, FastAPI, Header
from fastapi.responses import FileResponse, StreamingResponse
from pydantic_ai import Agent, PartDeltaEvent, PartStartEvent, RunContext, TextPart, TextPartDelta
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from restate.ext.pydantic import RestateAgent, restate_context

import restate_node

WORD_S = 0.15


async def stub_model(messages, info):
    """Announces a refund and calls the tool. Then it reports what the tool has returned."""
    is_first = len(messages) == 1
    sentence = "I am sorry that your parcel is lost, and I will ask for a refund right away."
    if not is_first:
        sentence = f"Your refund {messages[-1].parts[0].content}."
    for word in sentence.split():
        await asyncio.sleep(WORD_S)
        yield f"{word} "
    if is_first:
        yield {1: DeltaToolCall("refund", '{"euros": 40}', tool_call_id="refund-1")}


agent = Agent(FunctionModel(stream_function=stub_model), instructions="Help a shop's customers.")


async def show(part: str, chunk: object) -> None:
    async with restate_node.stream(restate_context(), part) as out:
        await out.write(chunk)


@agent.tool_plain
async def refund(euros: int) -> str:
    """Pay money back, if a person approves."""
    ctx = restate_context()
    approval = f"approval-{ctx.uuid()}"  # It belongs to this call, with these arguments.
    await ctx.run_typed("ask", show, part=approval, chunk={"question": f"Refund {euros} euros?"})
    is_approved = await ctx.promise(approval, type_hint=bool).value()
    await ctx.run_typed("decided", show, part=approval, chunk={"approved": is_approved})
    return "is on its way" if is_approved else "was declined"


async def stream_text(run: RunContext, events) -> None:
    """The SDK calls this within the step of each request to the model."""
    async with restate_node.stream(restate_context(), f"answer-{run.run_step}") as out:
        async for event in events:
            match event:
                case PartStartEvent(part=TextPart(content=text)):
                    await out.write(text)
                case PartDeltaEvent(delta=TextPartDelta(content_delta=text)):
                    await out.write(text)


durable_agent = RestateAgent(agent, event_stream_handler=stream_text)
chat = restate.Workflow("Chat")


@chat.main()
async def run(ctx: restate.WorkflowContext, question: str) -> str:
    return (await durable_agent.run(question)).output


@chat.handler()
async def decide(ctx: restate.WorkflowSharedContext, decision: dict) -> None:
    await ctx.promise(decision["approval"], type_hint=bool).resolve(decision["approved"])


app = restate.app([chat])


@asynccontextmanager
async def lifespan(api: FastAPI):
    async with restate_node.embedded(app, "restate-data") as node:
        api.state.node = node
        yield


api = FastAPI(lifespan=lifespan)


@api.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("chat.html"))


@api.put("/chats/{key}")
async def ask(key: str, question: Annotated[str, Body()]) -> str:
    return (await api.state.node.client.workflow_send(run, key, question)).invocation_id


@api.put("/chats/{key}/{approval}", status_code=204)
async def approve(key: str, approval: str, is_approved: Annotated[bool, Body()]) -> None:
    decision = {"approval": approval, "approved": is_approved}
    await api.state.node.client.workflow_send(decide, key, decision)


@api.get("/streams/{invocation}")
async def events(
    invocation: str, last_event_id: Annotated[str | None, Header()] = None
) -> StreamingResponse:
    """Check here whether the user may read it."""
    stream = api.state.node.stream(invocation, after=last_event_id)
    encoded = (event.encode() async for event in stream)
    headers = {"x-accel-buffering": "no"}
    return StreamingResponse(encoded, media_type="text/event-stream", headers=headers)
