"""Reads a stream over the link. When the link is lost, it resumes after the last event."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final

from restate_node.application.client import PHRASES
from restate_node.application.errors import EmbeddingError
from restate_node.application.kept_link import KeptLink
from restate_node.runtime.link.stream import StreamBroken
from restate_node.types.streams import RESUME_HEADER, EventParser, StreamEvent, is_name

PAUSE_S: Final = 0.1


async def read_stream(link: KeptLink, path: str, last_id: str) -> AsyncGenerator[StreamEvent]:
    """The events after `last_id`, up to the end. Raises EmbeddingError, `restate.HttpError`."""
    from restate import HttpError

    if last_id and not is_name(last_id):
        raise EmbeddingError("after= is not the id of an event: pass `event.id`")
    has_begun = False
    while True:
        response, parser = await link.open_get(path, [(RESUME_HEADER, last_id)]), EventParser()
        try:
            with suppress(StreamBroken):
                status, _ = await response.started()
                if status == 204:
                    return
                if status != 200 and not (has_begun and status == 503):
                    reason = (await response.receive_all()).decode(errors="replace")
                    raise HttpError(status, PHRASES.get(status, ""), reason)
                has_begun = True
                while data := await response.receive():
                    for event in parser.receive(data):
                        yield event
                        last_id = event.id
                        if event.kind == "end":
                            return
        finally:
            response.abort()
        await asyncio.sleep(PAUSE_S)
