"""Turns the arguments of `node.schedule` into the document of the admin API."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from datetime import UTC, timedelta, timezone, tzinfo
from typing import Any, Literal, TypeAlias

from restate_node.client.errors import ConfigurationError
from restate_node.client.sdk import python_sdk

Handler: TypeAlias = str | Callable[..., Awaitable[Any]]
"""The function of a handler, or `Service/handler`."""
Overlap: TypeAlias = Literal["skip", "queue", "allow", "cancel"]
CatchUp: TypeAlias = Literal["none", "last", "all"]


def call_of(handler: Handler, key: str | None, arg: object) -> dict[str, object]:
    """Build the schedule's fields `target` and `body`. Raises EmbeddingError."""
    if isinstance(handler, str):
        service, _, name = handler.partition("/")
        serialize: Callable[[Any], str | bytes] = json.dumps
    elif (described := python_sdk.describe_handler(handler)) is not None:
        service, name, serialize = described
    else:
        raise ConfigurationError(
            f"{handler!r} is not a handler: give its function, or 'Service/name'"
        )
    if not isinstance(key, str | None):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise ConfigurationError(f"key={key!r} is not text: give it as a str")
    target = "/".join([service, *([] if key is None else [key]), name])
    if arg is None:
        return {"target": target}
    try:
        return {"target": target, "body": json.loads(serialize(arg))}
    except (TypeError, ValueError, AttributeError) as error:
        raise ConfigurationError(f"arg= cannot be sent as JSON ({error}): change it") from None


def duration_of(name: str, given: object) -> str | None:
    """Convert a duration to the text of the schedule's field `name`. Raises EmbeddingError."""
    if given is None or isinstance(given, str):
        return given
    if not isinstance(given, timedelta):
        raise ConfigurationError(f"{name}={given!r} is not a duration: give a timedelta")
    return f"{given // timedelta(milliseconds=1)}ms"


def zone_of(time_zone: object) -> object:
    """Convert a time zone to the schedule's field `time_zone`.

    The zones of `zoneinfo` and `pytz` print as their names. Raises EmbeddingError.
    """
    if not isinstance(time_zone, timezone):
        return str(time_zone) if isinstance(time_zone, tzinfo) else time_zone
    if time_zone != UTC:
        raise ConfigurationError(
            f"time_zone={time_zone} is an offset: give a zone, such as Asia/Tokyo"
        )
    return "UTC"
