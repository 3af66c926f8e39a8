"""Turns the arguments of `node.schedule` into the document of the admin API."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any, Literal, TypeAlias

from restate_node.application.errors import EmbeddingError
from restate_node.runtime import python_sdk

Handler: TypeAlias = str | Callable[..., Awaitable[Any]]
"""The function of a handler, or `Service/handler`."""
Overlap: TypeAlias = Literal["skip", "queue", "allow", "cancel"]
CatchUp: TypeAlias = Literal["none", "last", "all"]


def call_of(handler: Handler, key: str | None, arg: object) -> dict[str, object]:
    """The fields `target` and `body`. Raises EmbeddingError."""
    if isinstance(handler, str):
        service, _, name = handler.partition("/")
        serialize: Callable[[Any], str | bytes] = json.dumps
    elif (described := python_sdk.describe_handler(handler)) is not None:
        service, name, serialize = described
    else:
        raise EmbeddingError(f"{handler!r} is not a handler: give its function, or 'Service/name'")
    target = "/".join([service, *([] if key is None else [key]), name])
    if arg is None:
        return {"target": target}
    try:
        return {"target": target, "body": json.loads(serialize(arg))}
    except (TypeError, ValueError, AttributeError) as error:
        raise EmbeddingError(f"arg= cannot be sent as JSON ({error}): change it") from None


def interval_of(every: object) -> str | None:
    """The field `every`. Raises EmbeddingError."""
    if every is None or isinstance(every, str):
        return every
    if not isinstance(every, timedelta):
        raise EmbeddingError(f"every={every!r} is not a duration: give a timedelta")
    return f"{every // timedelta(milliseconds=1)}ms"
