"""The events that SDKs in functions read, their responses, and malformed responses."""

from __future__ import annotations

import json
from typing import Any

import pytest

from restate_node.runtime.lambda_events import (
    BadLambdaResponse,
    LambdaResponse,
    decode_answer,
    encode_event,
)


@pytest.mark.parametrize(
    ("headers", "body", "event"),
    [
        (
            (("accept", "x/y"),), b"",
            {"path": "/p", "httpMethod": "GET", "headers": {"accept": "x/y"}, "body": "",
             "isBase64Encoded": True},
        ),
        (
            (("a", "1"), ("b", "2"), ("a", "3")), b"\0\xff",
            {"path": "/p", "httpMethod": "GET", "headers": {"a": "3", "b": "2"}, "body": "AP8=",
             "isBase64Encoded": True},
        ),
    ],
)  # fmt: skip
def test_events(headers: Any, body: bytes, event: dict[str, Any]) -> None:
    """Goal: the same JSON, in the same order, as Restate 1.7.12 sends. How: without and with a
    body, and a header that comes twice.
    """
    assert encode_event("GET", "/p", headers, body) == _dense(event)


def _dense(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        (
            {"statusCode": 200, "headers": {"Content-Type": "a/b"}, "body": "aGk=",
             "isBase64Encoded": True},
            LambdaResponse(200, (("content-type", "a/b"),), b"hi"),
        ),
        (
            {"statusCode": 500, "headers": {"x": 1}, "body": "hé",
             "isBase64Encoded": False},
            LambdaResponse(500, (("x", "1"),), "hé".encode()),
        ),
        (
            {"statusCode": 503, "headers": None, "body": None, "isBase64Encoded": None,
             "multiValueHeaders": None},
            LambdaResponse(503, (), b""),
        ),
        ({"statusCode": 404}, LambdaResponse(404, (), b"")),
    ],
)  # fmt: skip
def test_answers(reported: Any, expected: LambdaResponse) -> None:
    """Goal: whatever an SDK leaves out is nothing. How: a table."""
    assert decode_answer(_dense(reported)) == expected


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"null",
        b'"hi"',
        b"{}",
        b'{"statusCode": "200"}',
        b'{"statusCode": 99}',
        b'{"statusCode": 200, "headers": {"a": ["b"]}}',
        b'{"statusCode": 200, "body": "a", "isBase64Encoded": true}',
        b'{"statusCode": 200, "body": "a*==", "isBase64Encoded": true}',
        b'{"statusCode": 200, "body": "\xc3\xa9", "isBase64Encoded": true}',
        b'{"statusCode": 200, "body": "\\ud800"}',
        b'{"statusCode": 200, "body": "\xff"}',
        b"[" * 100_000,
    ],
)
def test_no_answers(data: bytes) -> None:
    """Goal: foreign code cannot break a node. How: malformed and partial responses."""
    with pytest.raises(BadLambdaResponse, match="not that of a Restate SDK"):
        decode_answer(data)
