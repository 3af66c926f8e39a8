"""What a reader makes of events."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable

from restate_node.embedding import StreamEvent


def text_of(events: Iterable[StreamEvent]) -> dict[str | None, str]:
    """The text of each part that has any."""
    parts: dict[str | None, str] = {}
    for event in events:
        if event.kind == "chunk":
            parts[event.part] = parts.get(event.part, "") + event.data
        elif event.kind == "reset" and event.part is None:
            parts.clear()
        elif event.kind == "reset":
            parts.pop(event.part, None)
    return parts


async def all_of(events: AsyncIterable[StreamEvent]) -> list[StreamEvent]:
    return [event async for event in events]
