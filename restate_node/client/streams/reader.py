"""Reads a stream over the link. When the link is lost, it resumes after the last event."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final

from restate_node.client.api.client import SdkResponse
from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.errors import (
    ConfigurationError,
)
from restate_node.runtime.link.stream import LinkStream, StreamBroken
from restate_node.types.execution.streams import (
    END_ID,
    RESUME_HEADER,
    EventParser,
    StreamEvent,
    is_name,
)

PAUSE_S: Final = 0.1


async def read_stream(
    link: ReconnectingClient, path: str, last_id: str
) -> AsyncGenerator[StreamEvent]:
    """Yield a stream's events after `last_id`. Raises EmbeddingError, `restate.HttpError`."""
    if last_id and not is_name(last_id):
        raise ConfigurationError("after= is not the id of an event: pass `event.id`")
    is_first = True
    while last_id != END_ID:
        response, parser = await link.open_get(path, [(RESUME_HEADER, last_id)]), EventParser()
        try:
            while data := await _next_bytes(response, is_first=is_first):
                for event in parser.receive(data):
                    yield event
                    last_id = event.id
        finally:
            response.abort()
        is_first = False
        if last_id != END_ID:
            await asyncio.sleep(PAUSE_S)


async def _next_bytes(response: LinkStream, *, is_first: bool) -> bytes:
    """Read the next bytes of the response. Empty at its end, or if the reader should reconnect."""
    with suppress(StreamBroken):
        status, _ = await response.started()
        if status == 200:
            return await response.receive()
        if is_first or status != 503:
            raise SdkResponse(status, await response.receive_all()).error()
    return b""
