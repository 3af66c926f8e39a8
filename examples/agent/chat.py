"""A chat page whose answers appear as they are written. Start it with `uvicorn chat:api`.

The agent runs on a stub that needs no key. For any OpenAI-compatible endpoint, set CHAT_MODEL,
OPENAI_BASE_URL and OPENAI_API_KEY. The routes have no authentication: add your own to each.
"""

import asyncio
import os
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

import restate
from fastapi import Body, FastAPI, Header, Request, Response
from fastapi.responses import FileResponse, StreamingResponse
from pydantic import BaseModel
from pydantic_ai import (
    Agent,
    ModelMessage,
    PartDeltaEvent,
    PartStartEvent,
    RunContext,
    TextPart,
    TextPartDelta,
    ToolReturnPart,
    capture_run_messages,
)
from pydantic_ai.messages import repair_messages
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from restate.ext.pydantic import RestateAgent, restate_context

import restate_node
from restate_node.embedding import stream_client

WORD_S = 0.15
CONTEXT_TURNS = 10
"""The model gets so many earlier turns. A journal has all state that its handler reads, so without
this bound the journals would grow with the square of the conversation.
"""


async def stub_model(messages, info):
    """Announces a refund and calls the tool. Then it reports what the tool has returned."""
    last = messages[-1].parts[-1]
    is_question = not isinstance(last, ToolReturnPart)
    sentence = "I am sorry that your parcel is lost, and I will ask for a refund right away."
    if not is_question:
        sentence = f"Your refund {last.content}."
    for word in sentence.split():
        await asyncio.sleep(WORD_S)
        yield f"{word} "
    if is_question:
        yield {1: DeltaToolCall("refund", '{"euros": 40}')}


name = os.environ.get("CHAT_MODEL")
model = f"openai-chat:{name}" if name else FunctionModel(stream_function=stub_model)
agent = Agent(model, instructions="Help a shop's customers.")


async def show(part: str, chunk: dict) -> None:
    async with restate_node.stream(restate_context(), part) as out:
        await out.write(chunk)


@agent.tool_plain(sequential=True)  # Each replay must make its steps in the same order.
async def refund(euros: int) -> str:
    """Pay money back, if a person approves."""
    ctx = restate_context()
    approval, decision = ctx.awakeable(type_hint=bool)  # Only for this call and its arguments.
    question = {"note": f"Refund {euros} euros?", "approval": approval}
    await ctx.run_typed("ask", show, part=approval, chunk=question)
    result = f"of {euros} euros " + ("is on its way" if await decision else "was declined")
    await ctx.run_typed("decided", show, part=approval, chunk={"note": f"refund {result}"})
    return result


async def stream_text(run: RunContext, events) -> None:
    """The SDK calls this within the step of each request to the model."""
    async with restate_node.stream(restate_context(), f"{run.run_id}-{run.run_step}") as out:
        async for event in events:
            match event:
                case PartStartEvent(part=TextPart(content=text)):
                    await out.write(text)
                case PartDeltaEvent(delta=TextPartDelta(content_delta=text)):
                    await out.write(text)


class Turn(BaseModel):
    """Each has its own key in the state. It gets its messages when it ends, or is stopped."""

    question: str
    invocation: str
    messages: list[ModelMessage] = []
    is_answered: bool = False

    def shown(self) -> dict:
        """For the page. Streams expire, and this stays."""
        answer = []
        for part in (part for message in self.messages for part in message.parts):
            if isinstance(part, TextPart):
                answer.append(part.content)
            elif isinstance(part, ToolReturnPart) and part.outcome == "success":
                answer.append({"note": f"{part.tool_name} {part.content}"})
        return self.model_dump(exclude={"messages"}) | {"answer": answer}


durable_agent = RestateAgent(agent, event_stream_handler=stream_text)
chat = restate.VirtualObject("Chat")


async def read_turns(ctx, numbers: range) -> list[Turn]:
    return [await ctx.get(f"turn-{number}", type_hint=Turn) for number in numbers]


@chat.handler()
async def ask(ctx: restate.ObjectContext, question: str) -> str:
    count = await ctx.get("count") or 0
    turn = Turn(question=question, invocation=ctx.request().id)
    ctx.set(f"turn-{count}", turn)
    ctx.set("count", count + 1)
    earlier = await read_turns(ctx, range(count)[-CONTEXT_TURNS:])
    messages = [message for one in earlier for message in one.messages]

    async def save(new_messages: list[ModelMessage]) -> None:
        """Messages have timestamps, so a step fixes them for each replay."""
        turn.messages = new_messages
        options = restate.RunOptions(type_hint=Turn)
        ctx.set(f"turn-{count}", await ctx.run_typed("save", turn.model_copy, options))

    try:
        with capture_run_messages() as captured:
            result = await durable_agent.run(question, message_history=messages)
        turn.is_answered = True
        await save(result.new_messages())
    except restate.TerminalError:  # After a stop, the model must still know what it has paid.
        earlier_runs = {None, *(message.run_id for message in messages)}
        await save(repair_messages([one for one in captured if one.run_id not in earlier_runs]))
        raise
    return result.output


@chat.handler(kind="shared", journal_retention=timedelta(0), idempotency_retention=timedelta(0))
async def history(ctx: restate.ObjectSharedContext) -> list[dict]:
    return [turn.shown() for turn in await read_turns(ctx, range(await ctx.get("count") or 0))]


app = restate.app([chat])


@asynccontextmanager
async def lifespan(api: FastAPI):
    async with restate_node.embedded(app, "restate-data") as node:
        api.state.node = node
        yield


api = FastAPI(lifespan=lifespan)


@api.exception_handler(restate.HttpError)
async def refused(_: Request, error: restate.HttpError) -> Response:
    return Response(error.body, error.status_code, media_type="application/json")


@api.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("chat.html"))


@api.get("/stream_client.js")
def client() -> Response:
    return Response(stream_client(), media_type="text/javascript")


@api.get("/chats/{key}")
async def get_turns(key: str) -> list[dict]:
    return await api.state.node.client.object_call(history, key, None)


@api.post("/chats/{key}")
async def add_turn(
    key: str, question: Annotated[str, Body()], idempotency_key: Annotated[str, Header()]
) -> str:
    send = api.state.node.client.object_send
    return (await send(ask, key, question, idempotency_key=idempotency_key)).invocation_id


@api.put("/approvals/{approval}")
async def decide(approval: str, is_approved: Annotated[bool, Body()]) -> None:
    await api.state.node.request(
        "POST", f"/restate/awakeables/{quote(approval)}/resolve", is_approved
    )


@api.put("/stops/{invocation}")
async def stop(invocation: str) -> None:
    await api.state.node.cancel(invocation)


@api.get("/streams/{invocation}")
async def events(invocation: str, request: Request) -> StreamingResponse:
    relay = await api.state.node.relay(invocation, request.headers)
    return StreamingResponse(relay, relay.status, relay.headers)
