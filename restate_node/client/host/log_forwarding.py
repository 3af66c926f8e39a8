"""Passes the log lines of the node to Python's logging, as the logger `restate_node`."""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from typing import Any, Final

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import StreamBroken
from restate_node.runtime.terminal import visible
from restate_node.types.workers.link import LOG

logger = logging.getLogger("restate_node")

LEVELS: Final = logging.getLevelNamesMapping()


async def relay_log(link: LinkConnection) -> None:
    """Log the lines that the node sends, until the link is closed."""
    stream, rest = link.open("GET", LOG), b""
    stream.finish()
    with suppress(StreamBroken):
        while data := await stream.receive():
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                _log(json.loads(line))


def _log(fields: dict[str, Any]) -> None:
    """Log one line of the node. Its values may come from services, so they are escaped."""
    del fields["timestamp"]
    level = LEVELS.get(fields.pop("level").upper(), logging.ERROR)
    event, trace = fields.pop("event"), fields.pop("exception", None)
    facts = "".join(f" {name}={_shown(value)}" for name, value in fields.items())
    lines = [f"{event}{facts}", *(trace or "").splitlines()]
    logger.log(level, "%s", "\n".join(map(visible, lines)))


def _shown(value: object) -> str:
    return f'"{value}"' if " " in str(value) else str(value)
