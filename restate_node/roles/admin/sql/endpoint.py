"""`POST /query`: SQL over HTTP, as Restate's command line and web interface ask.

    {"query": "select …"} ─▶ 200 and an Arrow IPC stream, or {"rows":[…]} if JSON is accepted
                             400 {"message": …}  the query is wrong
                             415 {"message": …}  the request does not say that it is JSON
                             500 {"message": …}  it went wrong while it ran
                             501 {"message": …}  the SQL engine is not installed
                             503 {"message": …}  other queries use the places or the memory

The status is decided when the first piece is ready. After that, the node can report an error only
by aborting the body.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import Final

import msgspec
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse

from restate_node.roles.admin.sql.engine import QueryEngine
from restate_node.roles.admin.sql.errors import (
    NoSqlEngine,
    QueryError,
    QueryRefused,
    TooManyQueries,
)
from restate_node.roles.admin.sql.forms import ResultFormat, SqlQuery
from restate_node.types.decoding import is_json, utf8_json

QUERY_BYTES_MAX: Final = 1024 * 1024
RETRY_AFTER_S: Final = "5"
"""For clients whose query found no place."""


def query_endpoint(engine: QueryEngine) -> Callable[[Request], Awaitable[Response]]:
    """The endpoint, for a route that takes POST."""

    async def answer(request: Request) -> Response:
        if not is_json(request.headers.get("content-type", "")):
            return _refusal(415, "send the header content-type: application/json")
        try:
            body = await _body(request)
            sql = msgspec.json.decode(utf8_json(body), type=SqlQuery).query
        except ClientDisconnect:
            return Response(status_code=400)
        except (msgspec.MsgspecError, UnicodeError, RecursionError, ValueError) as error:
            text = f'the body is not a query such as {{"query": "select …"}}: {error}'
            return _refusal(400, text)
        form = _form(request.headers.get("accept", ""))
        chunks = engine.query(sql, form)
        first = await _first(chunks, request)
        if first is None:
            return Response(status_code=400)  # the client has left
        if isinstance(first, QueryError):
            origin = "" if isinstance(first, NoSqlEngine) else "Datafusion error: "
            return _refusal(_status(first), f"{origin}{first}")
        return StreamingResponse(_all(first, chunks), media_type=form.value)

    return answer


async def _first(chunks: AsyncGenerator[bytes], request: Request) -> bytes | QueryError | None:
    """The first piece, or why there is none; None if the client left before it came."""

    async def piece() -> bytes | QueryError:
        try:
            return await anext(chunks)
        except QueryError as error:
            return error

    async def left() -> None:
        while (await request.receive())["type"] != "http.disconnect":
            pass

    async with asyncio.TaskGroup() as group:
        coming, leaving = group.create_task(piece()), group.create_task(left())
        await asyncio.wait([coming, leaving], return_when=asyncio.FIRST_COMPLETED)
        is_here = coming.done()
        coming.cancel()
        leaving.cancel()
    return coming.result() if is_here else None


async def _all(first: bytes, rest: AsyncGenerator[bytes]) -> AsyncIterator[bytes]:
    async with aclosing(rest):
        yield first
        async for chunk in rest:
            yield chunk


async def _body(request: Request) -> bytes:
    """The whole body; ValueError if it is too large."""
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > QUERY_BYTES_MAX:
            raise ValueError(f"it is larger than {QUERY_BYTES_MAX} bytes")
    return bytes(body)


def _form(accept: str) -> ResultFormat:
    """Choose JSON if the Accept header names it."""
    types = {part.partition(";")[0].strip().lower() for part in accept.split(",")}
    return ResultFormat.JSON if ResultFormat.JSON.value in types else ResultFormat.ARROW


def _status(error: QueryError) -> int:
    if isinstance(error, NoSqlEngine):
        return 501
    if isinstance(error, TooManyQueries):
        return 503
    return 400 if isinstance(error, QueryRefused) else 500


def _refusal(status: int, message: str) -> Response:
    body = msgspec.json.encode({"message": message})
    headers = {"retry-after": RETRY_AFTER_S} if status == 503 else None
    return Response(body, status, headers, media_type="application/json")
