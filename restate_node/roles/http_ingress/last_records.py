"""Tells producers the last record that the cluster has from each of them.

The records of a producer spread over all partitions, so the ingress asks every leader.

Used by `roles.http_ingress.ingestion`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.partition_client import LeaderTimeout, PartitionClient
from restate_node.protocol.ingestion.stream import producer_named
from restate_node.roles.http_ingress.grpc_call import GrpcCall
from restate_node.runtime.memory_budget import Reservation
from restate_node.runtime.task_center import task_group
from restate_node.types.messages.grpc_status import StatusCode
from restate_node.types.messages.ingestion import LastRecord, LastRecords, ReadLastRecords
from restate_node.wire.ingestion import PRODUCERS_MAX, decode_producer_ids, encode_last_records

REQUEST_BYTES_MAX: Final = 1024 * 1024
TIMEOUT_S: Final = 45.0


async def serve_last_records(
    call: GrpcCall, memory: Reservation, metadata: MetadataCache, calls: PartitionClient
) -> None:
    """Answer one call. Raises ClientDisconnected."""
    status, text = StatusCode.OK, ""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            if (ids := decode_producer_ids(await _request(call, memory))) is not None:
                await call.write(encode_last_records(await _last_records(ids, metadata, calls)))
            else:
                status = StatusCode.INVALID_ARGUMENT
                text = f"send one uncompressed request with at most {PRODUCERS_MAX} producers"
    except* (LeaderTimeout, TimeoutError):
        status, text = StatusCode.UNAVAILABLE, "not all partitions have answered in time: try again"
    await call.end(status, text)


async def _request(call: GrpcCall, memory: Reservation) -> bytes:
    """The body of the request; empty if it is too large."""
    body = bytearray()
    while not call.is_half_closed:
        body += await call.read()
        if len(body) > REQUEST_BYTES_MAX:
            return b""
        await memory.hold(len(body))
    return bytes(body)


async def _last_records(
    producer_ids: Sequence[str], metadata: MetadataCache, calls: PartitionClient
) -> dict[str, LastRecord]:
    ids = {producer_named(producer_id): producer_id for producer_id in producer_ids}
    producers = tuple(ids)
    table = await metadata.partition_table.until(lambda table: table.partition_of(0) is not None)
    async with task_group() as group:
        answers = [
            group.create_task(
                calls.call(key, lambda number: ReadLastRecords(number, producers), LastRecords)
            )
            for key in (partition.key_range.start for partition in table.partitions.values())
        ]
    records = [record for answer in answers for record in answer.result().records]
    return {ids[record.producer]: record for record in sorted(records, key=attrgetter("offset"))}
