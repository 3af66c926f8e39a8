"""A fallback for nodes up to 0.8.0, which report neither the status nor the input of a job.

It infers both from the job's journal. No other module of this package reads a journal.
"""

from __future__ import annotations

from base64 import b64decode
from contextlib import suppress
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

import restate

from restate_node.embedding import EmbeddedNode
from restate_node.tasks.records import Json
from restate_node.types.execution.jobs import JobStatus

VALUE_FIELD: Final = 14
CONTENT_FIELD: Final = 1
"""The protobuf field number of the content, within the value of a journal's input entry."""


async def status(job_id: str, answer: Json, node: EmbeddedNode) -> JobStatus:
    """The status of a job, from the node's answer to `GET /restate/invocation/ID/status`."""
    match answer:
        case {"error": {"code": 409, "message": "canceled" | "cancelled" | "killed"}}:
            return "cancelled"
        case {"error": _}:
            return "failed"
        case {"stage": "completed"}:
            return "succeeded"
        case {"stage": "created"}:
            return "waiting"
        case _:
            return "waiting" if await _has_only_input(job_id, node) else "started"


async def arguments(service: str, job_id: str, node: EmbeddedNode) -> bytes | None:
    """Read the input of a job from its journal. See `node_calls.arguments`."""
    try:
        journal = await node.admin("GET", _journal_path(job_id))
    except restate.HttpError as error:
        if error.status_code in (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND):
            return None
        raise
    if journal["service"] != service:
        return None
    return _field(_field(b64decode(journal["entries"][0]["message"]), VALUE_FIELD), CONTENT_FIELD)


async def _has_only_input(job_id: str, node: EmbeddedNode) -> bool:
    """Whether the job's journal holds only its input.

    A second entry follows soon after it begins.
    """
    with suppress(restate.HttpError):  # The caller lacks the role `read`.
        return len((await node.admin("GET", _journal_path(job_id)))["entries"]) == 1
    return False


def _journal_path(job_id: str) -> str:
    return f"/invocations/{quote(job_id, safe='')}/journal"


def _field(message: bytes, number: int) -> bytes:
    """Extract field `number` from a protobuf message whose fields are all length-delimited."""
    at = 0
    while True:
        tag, at, length, shift = message[at], at + 1, 0, 0
        while shift == 0 or message[at - 1] & 0x80:
            length, at, shift = length | (message[at] & 0x7F) << shift, at + 1, shift + 7
        if tag >> 3 == number:
            return message[at : at + length]
        at += length
