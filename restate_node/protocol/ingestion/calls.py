"""Turns the records of a producer into invocations.

    record + defaults ─▶ handler in the schema ─▶ may it be called like that? ─▶ Invocation

Invariant: the partition key depends only on the producer and the record. So a record that is sent
again reaches the partition that knows its offset.

Used by `protocol.ingestion.stream`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from random import Random
from typing import Final, NamedTuple

import xxhash

from restate_node.types.cluster.access import CALLER_HEADER
from restate_node.types.execution.invocations import Header, Invocation, InvocationLimits, raw_id
from restate_node.types.execution.schema import HandlerDefaults, ResolvedHandler, Schema
from restate_node.types.execution.scopes import parse_limit_key, parse_scope
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.messages.ingestion import Defaults, ErrorKind, Record, StreamError
from restate_node.types.partition_keys import SERVICE_BUCKETS

OFFSETS_PER_BUCKET: Final = 256
"""Neighbouring records without a key go to one partition, which makes batches larger. This number
MUST never change, because of the invariant.
"""
START_AT_MS_MAX: Final = 253_402_300_799_999
"""The latest start time of a call: the end of the year 9999."""
SHOWN_CHARACTERS_MAX: Final = 200
_RESERVED: Final = "x-restate-"
_address_of: Final = attrgetter(
    "service", "handler", "key", "scope", "limit_key", "idempotency_key"
)


class _Destination(NamedTuple):
    """The parts of a call that neighbouring records usually share."""

    target: Target
    partition_key: int
    known_uuid: int | None
    idempotency_key: str | None
    limit_key: str | None
    retention: InvocationLimits


class CallFactory:
    """Creates calls with the defaults of one stream. All methods raise StreamError or BadScope."""

    def __init__(
        self, schema: Callable[[], Schema], options: Callable[[], HandlerDefaults], rng: Random
    ) -> None:
        self._schema = schema
        self._options = options
        self._rng = rng
        self._defaults = Defaults()
        self._headers: dict[str, Header] = {}
        self._last: tuple[object, _Destination] | None = None
        self._caller: tuple[Header, ...] = ()
        self._permit: Callable[[str], None] = lambda _: None

    def set_caller(self, name: str | None, permit: Callable[[str], None]) -> None:
        """Set the caller's name, and the authorization callback for the following calls.

        `permit` gets the name of each called service, and raises to end the stream.
        """
        self._caller = () if name is None else (Header(CALLER_HEADER, name),)
        self._permit, self._last = permit, None

    def set_defaults(self, defaults: Defaults) -> None:
        """Replace all defaults."""
        if defaults.service is not None:
            self._permit(defaults.service)
            self._check_exists(defaults.service, defaults.handler)
        parse_scope(defaults.scope)
        self._defaults, self._headers = defaults, _passed_on(defaults.headers or {})
        self._last = None

    def call(self, producer: bytes, record: Record, now_ms: int) -> Invocation:
        """The invocation for a record."""
        series = record.offset // OFFSETS_PER_BUCKET
        inputs = self._schema(), self._options(), producer, series, _address_of(record)
        if self._last is None or self._last[0] != inputs:
            self._last = inputs, self._destination(record, _bucket(producer, series))
        target, partition_key, uuid, idempotency_key, limit_key, retention = self._last[1]
        if (record.invoke_time_ts_ms or 0) > START_AT_MS_MAX:
            text = "invoke_time_ts_ms is after the year 9999: use milliseconds since 1970"
            raise StreamError(ErrorKind.BAD_REQUEST, text)
        return Invocation(
            id=raw_id(partition_key, self._rng.getrandbits(128) if uuid is None else uuid),
            target=target,
            argument=record.payload,
            headers=self._headers_of(record),
            idempotency_key=idempotency_key,
            start_at_ms=record.invoke_time_ts_ms,
            retention=retention,
            created_at_ms=now_ms,
            random_seed=self._rng.getrandbits(64),
            limit_key=limit_key,
        )

    def _destination(self, record: Record, bucket: int) -> _Destination:
        defaults = self._defaults
        handler = self._handler(
            _either(record.service, defaults.service), _either(record.handler, defaults.handler)
        )
        scope = parse_scope(_either(record.scope, defaults.scope))
        target = _target(handler, _either(record.key, defaults.key), scope)
        idempotency_key = None if target.kind is TargetKind.WORKFLOW_RUN else record.idempotency_key
        uuid = target.known_uuid(idempotency_key)
        partition_key = target.partition_key(idempotency_key, bucket if uuid is None else 0)
        limit_key = parse_limit_key(_either(record.limit_key, defaults.limit_key), scope)
        return _Destination(
            target, partition_key, uuid, idempotency_key, limit_key, handler.retention()
        )

    def _handler(self, service: str | None, name: str | None) -> ResolvedHandler:
        if service is None or name is None:
            text = "service or handler is missing: set both, in the record or in the defaults"
            raise StreamError(ErrorKind.BAD_REQUEST, text)
        self._permit(service)
        handler = self._schema().handler(service, name, self._options())
        if handler is None:
            raise self._not_found(f"{service}/{name}")
        if not handler.public:
            raise StreamError(ErrorKind.BAD_REQUEST, f"{service}/{name} is not public")
        return handler

    def _check_exists(self, service: str, handler: str | None) -> None:
        known = self._schema().service(service)
        if known is None:
            raise self._not_found(service)
        if handler is not None and handler not in known.handlers:
            raise self._not_found(f"{service}/{handler}")

    def _not_found(self, name: str) -> StreamError:
        if (problem := self._schema().problem) is not None:
            text = f"the registered services cannot be read here: {problem}"
            return StreamError(ErrorKind.UNAVAILABLE, text)
        text = f"{name[:SHOWN_CHARACTERS_MAX]!r} was not found: register its deployment first"
        return StreamError(ErrorKind.NOT_FOUND, text)

    def _headers_of(self, record: Record) -> tuple[Header, ...]:
        headers = self._headers
        if record.additional_headers:
            headers = headers | _passed_on(record.additional_headers)
        if record.traceparent:
            headers = headers | _passed_on({"traceparent": record.traceparent})
        if record.tracestate:
            headers = headers | _passed_on({"tracestate": record.tracestate})
        return tuple(headers.values()) + self._caller


def _either(own: str | None, default: str | None) -> str | None:
    return default if own is None else own


def _target(handler: ResolvedHandler, key: str | None, scope: str | None) -> Target:
    if handler.kind.is_keyed == (key is None):
        problem = "needs a key" if key is None else "is a service and takes no key"
        raise StreamError(ErrorKind.BAD_REQUEST, f"{handler.service} {problem}")
    return Target(handler.kind, handler.service, handler.handler, key or "", scope)


def _bucket(producer: bytes, series: int) -> int:
    return xxhash.xxh3_64_intdigest(producer, series) % SERVICE_BUCKETS


def _passed_on(headers: Mapping[str, str]) -> dict[str, Header]:
    """The headers to forward, by lower-case name, without the reserved ones.

    They are sorted, because protobuf maps have a random order.
    """
    return {
        lower: Header(name, headers[name])
        for name in sorted(headers)
        if not (lower := name.lower()).startswith(_RESERVED)
    }
