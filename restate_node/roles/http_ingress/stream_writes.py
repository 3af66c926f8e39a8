"""Parses the requests that write to a stream, which come over HTTP or over a worker's link.

    POST <address of the attempt>  `_WriteRequest` as JSON ─▶ 204, or 200 if its step is cancelled

The address is the only credential: its secret is known to the attempt and to its leader.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Annotated, Final, TypeAlias, assert_never

import msgspec

from restate_node.cluster.partition_client import LeaderTimeout, PartitionClient
from restate_node.protocol.invocation.stream_cursor import on_one_line
from restate_node.protocol.invocation.stream_writers import WRITERS_MAX
from restate_node.roles.http_ingress.responses import IngressError, IngressResponse, json_answer
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id
from restate_node.types.execution.stream_rows import StreamWrite
from restate_node.types.execution.streams import (
    CHUNK_BYTES_MAX,
    NAME_CHARACTERS_MAX,
    STREAM_BYTES_MAX,
    WRITE_CHUNKS_MAX,
    Amendment,
    is_name,
)
from restate_node.types.messages.streams import SubmitWrite, WriteReply, WriteStatus
from restate_node.types.texts.decoding import UNDECODABLE

_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]


class _WriteRequest(msgspec.Struct, rename="camel"):
    part: str
    writer: str
    sequence: _Count
    chunks: Annotated[list[msgspec.Raw], msgspec.Meta(max_length=WRITE_CHUNKS_MAX)] = []
    end: bool = False
    step: str = ""
    replayed: bool = False
    step_number: _Count | None = None
    amend: Amendment | None = None
    cancellable: bool = False


_decoder: Final = msgspec.json.Decoder(_WriteRequest)
_HALF: Final = re.compile(
    rb"\\(?:(?=ud[89ab][0-9a-f]{2}(?!\\ud[c-f]))|(?<!\\ud[89ab]..\\)(?=ud[c-f][0-9a-f]{2}))",
    re.IGNORECASE,
)
"""Matches the backslash in the JSON escape of half a surrogate pair."""
_MASK, _BACKSLASH = b"\xff", b"\xfe"
"""Placeholder bytes that never occur in UTF-8."""


async def submit_write(
    calls: PartitionClient, invocation: RawInvocationId, secret: str, body: bytes
) -> IngressResponse:
    """Pass the write to the leader. Raises IngressError."""
    write, amendment, is_cancellable = _parse(body)
    try:
        answer = await calls.call(
            partition_key_of_id(invocation),
            lambda partition: SubmitWrite(
                partition, invocation, secret, write, amendment, is_cancellable
            ),
            WriteReply,
        )
    except LeaderTimeout as unanswered:
        text = f"the write was not confirmed: {unanswered}; send it again"
        raise IngressError(503, text, ((b"retry-after", b"1"),)) from None
    match answer.status:
        case WriteStatus.DONE:
            return IngressResponse(204)
        case WriteStatus.CANCELLED:
            return json_answer(200, {"cancelled": True})
        case WriteStatus.STALE:
            raise IngressError(
                409, "no running attempt has this address: it has ended, or it is wrong"
            )
        case WriteStatus.OUT_OF_ORDER:
            raise IngressError(
                400, "the write is out of order: count from 0, and send none after end"
            )
        case WriteStatus.FULL:
            limits = f"{STREAM_BYTES_MAX} bytes, with {WRITERS_MAX} writers in an attempt"
            raise IngressError(413, f"the stream is full: write at most {limits}")
        case _:
            assert_never(answer.status)


def _parse(body: bytes) -> tuple[StreamWrite, Amendment | None, bool]:
    try:
        body.decode()
        given = _decoder.decode(_with_masked_halves(body))
    except UNDECODABLE as error:
        raise IngressError(400, f"the body is not a write: {error}") from None
    if not (is_name(given.part) and is_name(given.writer) and is_name(given.step or given.part)):
        text = f"part, writer and step need 1 to {NAME_CHARACTERS_MAX} printable characters"
        raise IngressError(400, text)
    chunks = tuple(bytes(chunk).replace(_MASK, b"\\") for chunk in given.chunks)
    if len(body) > CHUNK_BYTES_MAX and any(map(_is_too_large, chunks)):
        raise IngressError(413, f"a chunk is larger than {CHUNK_BYTES_MAX} bytes: divide it")
    if b"\n" in body or b"\r" in body:
        chunks = tuple(map(on_one_line, chunks))
    flags = given.end, given.step, given.replayed, given.step_number
    write = StreamWrite(given.part, given.writer, given.sequence, chunks, *flags)
    return write, given.amend, given.cancellable


def _with_masked_halves(body: bytes) -> bytes:
    """Mask the JSON escapes of UTF-16 surrogates, since msgspec rejects a lone surrogate.

    Lone surrogates are valid JSON, and occur when an LLM splits an emoji between two chunks.
    """
    return _HALF.sub(_MASK, body.replace(b"\\\\", _BACKSLASH)).replace(_BACKSLASH, b"\\\\")


def _is_too_large(chunk: bytes) -> bool:
    """Whether a chunk exceeds the size limit. A text counts without its quotes and escapes."""
    if len(chunk) <= CHUNK_BYTES_MAX:
        return False
    with suppress(*UNDECODABLE):
        return len(msgspec.json.decode(chunk, type=str).encode()) > CHUNK_BYTES_MAX
    return True
