"""Requests to a function on AWS Lambda, and its answers: HTTP as JSON, like API Gateway's.

    event    {"path": "/invoke/Greeter/greet", "httpMethod": "POST", "headers": {…},
              "body": "<base64>", "isBase64Encoded": true}
    answer   {"statusCode": 200, "headers": {…}, "body": "<base64>", "isBase64Encoded": true}

SDKs read the request and write the answer. A function is foreign code, so any output must decode to
an answer or raise BadLambdaResponse with a readable message.

Pure. Driven by `runtime.real.services.lambda_transport`.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated

import msgspec


class BadLambdaResponse(Exception):
    """The answer is not an HTTP response in JSON. The message gives the reason in one line."""


@dataclass(frozen=True, slots=True)
class LambdaResponse:
    """What a function answered. Header names are in lower case."""

    status: int
    headers: tuple[tuple[str, str], ...]
    body: bytes


class _Event(msgspec.Struct):
    path: str
    http_method: str = msgspec.field(name="httpMethod")
    headers: dict[str, str]
    body: str
    is_base64_encoded: bool = msgspec.field(name="isBase64Encoded", default=True)


class _ResponseJson(msgspec.Struct):
    status_code: Annotated[int, msgspec.Meta(ge=100, le=599)] = msgspec.field(name="statusCode")
    headers: dict[str, str | int | float] | None = None
    body: str | None = None
    is_base64_encoded: bool | None = msgspec.field(name="isBase64Encoded", default=None)


def encode_event(method: str, path: str, headers: Iterable[tuple[str, str]], body: bytes) -> bytes:
    """The request as JSON. If a header is repeated, the last value wins: JSON holds only one."""
    return msgspec.json.encode(_Event(path, method, dict(headers), b64encode(body).decode()))


def decode_answer(data: bytes) -> LambdaResponse:
    """Decode the JSON that a function returned. Raises BadLambdaResponse."""
    try:
        shape = msgspec.json.decode(data, type=_ResponseJson)
        text = shape.body or ""
        body = b64decode(text, validate=True) if shape.is_base64_encoded else text.encode()
    except (msgspec.MsgspecError, RecursionError, ValueError) as error:
        raise BadLambdaResponse(
            f"the answer of the function is not that of a Restate SDK: {error}"
        ) from None
    headers = tuple((name.lower(), str(value)) for name, value in (shape.headers or {}).items())
    return LambdaResponse(shape.status_code, headers, body)
