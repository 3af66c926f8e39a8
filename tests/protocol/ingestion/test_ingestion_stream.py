"""The rules of an ingestion stream, as tables."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from restate_node.protocol.ingestion.calls import CallFactory
from restate_node.protocol.ingestion.stream import BURST_RECORDS, IngestionStream
from restate_node.types.execution.handler_caps import HandlerCaps
from restate_node.types.execution.invocations import Header, Invocation, partition_key_of_id
from restate_node.types.execution.schema import HandlerDefaults, Schema
from restate_node.types.messages.ingestion import (
    Acknowledgement,
    Defaults,
    ErrorKind,
    Record,
    Request,
    Start,
    StreamError,
)
from restate_node.types.partitions import PartitionTable
from tests.roles.http_ingress.ingress_world import SCHEMA

KIB = 1024
TABLE = PartitionTable.equal_ranges(4)
START = Start("p", True, Defaults("Greeter", "greet"))
GO_AWAY, NOT_FOUND, BAD = ErrorKind.GO_AWAY, ErrorKind.NOT_FOUND, ErrorKind.BAD_REQUEST


def record(offset: int, size_bytes: int = 10, **fields: Any) -> Record:
    return Record(size_bytes, offset, **fields)


def stream_after(*requests: Request, seed: int = 1) -> IngestionStream:
    rng = Random(seed)
    factory = CallFactory(lambda: SCHEMA, HandlerDefaults, rng)
    stream = IngestionStream(factory, rng.randbytes(16), 128 * KIB, 1024 * KIB)
    for request in requests:
        stream.receive(request, now_ms=5)
    return stream


def calls_of(*requests: Request, seed: int = 1) -> dict[int, Invocation]:
    batches = stream_after(*requests, seed=seed).begin_round(TABLE)
    return {offset: call for batch in batches for offset, call in batch.calls}


@pytest.mark.parametrize(
    ("requests", "kind", "offset"),
    [
        ([record(0)], GO_AWAY, None),
        ([Defaults()], GO_AWAY, None),
        ([START, START], GO_AWAY, None),
        ([Start("", True)], GO_AWAY, None),
        ([START, record(3), record(3)], GO_AWAY, None),
        ([Start("", False, START.defaults), record(3), record(2)], GO_AWAY, None),
        ([START, record(0, 128 * KIB), record(1)], GO_AWAY, None),
        ([START, record(0, 128 * KIB - 1), record(1, 900 * KIB), record(2)], GO_AWAY, None),
        ([Start("p", True, Defaults("Nothing"))], NOT_FOUND, None),
        ([START, Defaults("Greeter", "unknown")], NOT_FOUND, None),
        ([START, record(7, service="Nothing")], NOT_FOUND, 7),
        ([START, record(0, handler="unknown")], NOT_FOUND, 0),
        ([START, Defaults(), record(7)], BAD, 7),
        ([START, Defaults(scope="a b")], BAD, None),
        ([START, record(7, key="k")], BAD, 7),
        ([START, record(7, service="Counter", handler="add")], BAD, 7),
        ([START, record(7, service="Secret", handler="x")], BAD, 7),
        ([START, record(7, scope="")], BAD, 7),
        ([START, record(7, limit_key="a")], BAD, 7),
        ([START, record(7, scope="s", limit_key="a/b/c")], BAD, 7),
        ([START, record(7, invoke_time_ts_ms=2**64 - 1)], BAD, 7),
        ([START, record(7, additional_headers={"a": "é" * 64 * KIB})], BAD, 7),
    ],
)
def test_errors(requests: list[Request], kind: ErrorKind, offset: int | None) -> None:
    """Goal: each mistake has its kind. How: only the last request of a row fails."""
    stream = stream_after(*requests[:-1])
    with pytest.raises(StreamError) as raised:
        stream.receive(requests[-1], now_ms=5)
    assert (raised.value.kind, raised.value.offset) == (kind, offset)


def test_acknowledgements() -> None:
    """Goal: only written records are acknowledged. How: a record arrives during a round."""
    stream = stream_after(START, record(0, 100), record(5, 200))
    stream.begin_round(TABLE)
    stream.receive(record(9, 500 * KIB), now_ms=5)
    assert stream.committed is None
    assert stream.end_round() == Acknowledgement(5, 96 * KIB + 300)
    stream.begin_round(TABLE)
    assert stream.end_round() == Acknowledgement(9, 500 * KIB)
    assert (stream.held_bytes, stream.has_round) == (0, False)
    stream.receive(record(10), now_ms=5)


def test_records_override_defaults() -> None:
    """Goal: fields win, headers add up, new defaults replace all. How: look at three calls."""
    headers = {"a": "default", "b": "default", "X-Restate-Id": "forged"}
    calls = calls_of(
        Start("p", True, Defaults("Counter", "add", "ann", "s", "l", headers)),
        record(0, additional_headers={"B": "own"}, traceparent="t"),
        record(1, key="", limit_key="m/", invoke_time_ts_ms=77),
        START.defaults,
        record(2),
    )
    seen = [
        (call.target.key, call.target.scope, call.limit_key) for _, call in sorted(calls.items())
    ]
    assert seen == [("ann", "s", "l"), ("", "s", "m"), ("", None, None)]
    assert calls[0].headers == (
        Header("a", "default"),
        Header("B", "own"),
        Header("traceparent", "t"),
    )
    assert (calls[1].start_at_ms, calls[2].headers) == (77, ())


def test_a_record_always_goes_to_the_same_partition() -> None:
    """Goal: duplicates meet. How: streams with other random numbers and other first offsets."""
    records = [record(offset) for offset in range(0, 5000, 50)]
    first, second = calls_of(START, *records), calls_of(START, *records[7:], seed=2)
    keys = {offset: partition_key_of_id(call.id) for offset, call in first.items()}
    assert all(partition_key_of_id(call.id) == keys[offset] for offset, call in second.items())
    assert len({TABLE.partition_of(key) for key in keys.values()}) == 4
    assert keys[4950] == 0xF2EE46F4CE6B5F30, "another release must compute the same key"


@pytest.mark.parametrize(("deduplicates", "producers"), [(True, 1), (False, 2)])
def test_producers(deduplicates: bool, producers: int) -> None:
    """Goal: the id counts only with deduplication. How: two streams with one id."""
    start = Start("p", deduplicates, START.defaults)
    streams = [stream_after(start, record(0), seed=seed) for seed in (1, 2)]
    assert len({stream.begin_round(TABLE)[0].producer for stream in streams}) == producers


@pytest.mark.parametrize(("count", "is_burst"), [(BURST_RECORDS, False), (BURST_RECORDS + 1, True)])
def test_bursts(count: int, is_burst: bool) -> None:
    """Goal: the whole round decides, not a partition's part. How: both sides of the limit."""
    batches = stream_after(START, *map(record, range(count))).begin_round(TABLE)
    assert {batch.is_burst for batch in batches} == {is_burst}


def test_large_defaults_fill_the_stream() -> None:
    """Goal: batches are bounded. How: tiny records repeat a header of 100 KiB."""
    defaults = Defaults("Greeter", "greet", headers={"a": "x" * 100 * KIB})
    stream = stream_after(START, defaults, *map(record, range(11)))
    assert stream.is_full
    assert sum(len(batch.calls) for batch in stream.begin_round(TABLE)) == 10
    assert not stream.is_full


def test_a_record_inherits_nothing_from_its_neighbour() -> None:
    """Goal: the factory reuses a destination only if it fits. How: change each of its inputs."""
    schemas = [SCHEMA]
    factory = CallFactory(lambda: schemas[-1], HandlerDefaults, Random(1))
    factory.set_defaults(START.defaults)
    for one in (record(0), record(1), record(256), record(257, idempotency_key="i"), record(258)):
        alone = CallFactory(lambda: SCHEMA, HandlerDefaults, Random(1))
        alone.set_defaults(START.defaults)
        assert len({partition_key_of_id(f.call(b"p", one, 0).id) for f in (factory, alone)}) == 1
    factory.set_defaults(Defaults("Greeter", "greet", scope="s"))
    assert factory.call(b"p", record(259), 0).target.scope == "s"
    schemas.append(Schema(SCHEMA.version))
    with pytest.raises(StreamError, match="not found"):
        factory.call(b"p", record(260), 0)


def test_a_record_gets_the_cap_on_attempts_that_is_in_force() -> None:
    """Goal: also within an open stream. How: set the cap between two records."""
    defaults = [HandlerDefaults()]
    factory = CallFactory(lambda: SCHEMA, lambda: defaults[-1], Random(1))
    factory.set_defaults(START.defaults)
    assert factory.call(b"p", record(0), 0).retention.attempts_max is None
    defaults.append(HandlerDefaults(caps=HandlerCaps(attempts_max=3)))
    assert factory.call(b"p", record(1), 0).retention.attempts_max == 3
