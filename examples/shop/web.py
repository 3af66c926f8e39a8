"""The shop's web API. Start it with `uvicorn web:api`: it starts its own node."""

import os
from contextlib import asynccontextmanager

import orders
from fastapi import FastAPI, Request, Response

import restate_node
from restate_node.embedding import NotSentError, OutcomeUnknownError


@asynccontextmanager
async def lifespan(api: FastAPI):
    page = int(os.environ.get("PAGE_PORT", "9071"))
    async with restate_node.embedded(orders.app, "restate-data", page=page) as node:
        api.state.client = node.client
        yield


api = FastAPI(lifespan=lifespan)


@api.exception_handler(NotSentError)
@api.exception_handler(OutcomeUnknownError)
async def unavailable(request: Request, error: Exception) -> Response:
    """The order's number is its workflow key, so clients can safely retry."""
    return Response("try again later", 503)


@api.put("/orders/{number}", status_code=202)
async def submit(number: str, order: orders.Order) -> str:
    """Answers when the order is on disk. A repeated request starts no second order."""
    await api.state.client.workflow_send(orders.run, number, order)
    return "accepted"


@api.get("/orders/{number}")
async def status(number: str) -> str:
    return await api.state.client.workflow_call(orders.status, number, None)


@api.post("/orders/{number}/approve", status_code=204)
async def approve(number: str) -> None:
    await api.state.client.workflow_send(orders.decide, number, True)


@api.post("/orders/{number}/reject", status_code=204)
async def reject(number: str) -> None:
    await api.state.client.workflow_send(orders.decide, number, False)
