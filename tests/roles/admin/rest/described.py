"""Compares a request to the admin API and its answer with the OpenAPI document."""

from __future__ import annotations

import json
import re
from functools import cache
from typing import Any

from jsonschema import Draft202012Validator


def check_exchange(
    document: bytes, request: str, body: bytes, status: int, answer: bytes
) -> str | None:
    """Check the bodies of a request such as `GET /services`. Returns the name of its operation, or
    None if the document has none. An answer must not have fields that are not described.
    """
    method, path = request.lower().split(" ", 1)
    for pattern, operations in _parsed(document, closed=False)["paths"].items():
        if method in operations and re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", pattern), path):
            operation = operations[method]
            break
    else:
        return None
    if status < 300 and ("requestBody" in operation or body not in (b"", b"{}")):
        _check(_parsed(document, closed=False), operation["requestBody"], body)
    response = operation["responses"][str(status) if status < 300 else "default"]
    _check(_parsed(document, closed=True), response, answer)
    return operation["operationId"]


def _check(document: Any, described: Any, body: bytes) -> None:
    if "content" not in described:
        assert not body, "the document promises no body"
        return
    schema = described["content"]["application/json"]["schema"]
    validator: Any = Draft202012Validator({**schema, "components": document["components"]})
    validator.validate(json.loads(body))


@cache
def _parsed(document: bytes, *, closed: bool) -> Any:
    parsed = json.loads(document)
    if closed:
        for schema in parsed["components"]["schemas"].values():
            schema["additionalProperties"] = False
    return parsed
