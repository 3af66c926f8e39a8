"""Tells a worker which limits and schedules to store.

`client.api.declarations` is the worker's side. Drives `protocol.workers.declarations`.
"""

from __future__ import annotations

from typing import Final

import msgspec
from xxhash import xxh3_64_hexdigest

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.cluster.rule_store import RuleStore
from restate_node.protocol.workers.declarations import declarations_of, is_fallback, rule_changes
from restate_node.runtime.link.requests import respond
from restate_node.runtime.link.stream import LinkStream
from restate_node.types.execution.schema import Schema
from restate_node.types.workers.link import DeclarationsRequest, DeclarationsResponse
from restate_node.wire.storage_codec import CodecError

REQUEST_BYTES_MAX: Final = 4096


async def answer_declarations(stream: LinkStream, schema: Schema, rules: RuleStore) -> None:
    """Answer a worker's request for declarations.

    Raises StreamBroken, BodyTooLarge, and DecodeError.
    """
    body = await stream.receive_all(REQUEST_BYTES_MAX)
    request = msgspec.json.decode(body, type=DeclarationsRequest)
    service = schema.service(request.service)
    tasks, revision = declarations_of(service), 0 if service is None else service.revision
    # `workers use` ends a fallback without a new revision.
    state = tasks, revision, is_fallback(schema, request.service, is_starting=True)
    tag = xxh3_64_hexdigest(msgspec.json.encode(state))
    if tag == request.known and not request.has_settled:
        respond(stream, 304)
        return
    may_hold_back = tag != request.known
    holds_back = may_hold_back and is_fallback(
        schema, request.service, is_starting=not request.known
    )
    try:
        book = await rules.read()
    except (MetadataError, CodecError) as error:
        respond(stream, 503, f"the rules cannot be read: {error}")
        return
    puts, held = rule_changes(request.service, tasks, book, holds_back=holds_back)
    declared, changes = msgspec.to_builtins((tasks, puts))
    answer = DeclarationsResponse(tag, revision, declared, changes, holds_back, held)
    respond(stream, 200, msgspec.json.encode(answer))
