"""The method behind `restatectl logs read` and `logs tail`: one page of a log's batches.

The node decodes nothing, so reading costs its loop almost no time. It keeps no state between pages,
so the caller may ask any node for the next one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from restate_node.bifrost.errors import LogUnavailable, UnknownLog
from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.reader import Delivery
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.protocol.log.read_cursor import TrimGap
from restate_node.types.ids import LogId
from restate_node.types.log.offsets import OLDEST_LSN, Lsn
from restate_node.types.log.records import cut
from restate_node.types.messages.grpc_status import GrpcError, StatusCode, as_status
from restate_node.wire.pb.operator_pb2 import LogStretch, ReadLogRequest, ReadLogResponse

PAGE_BYTES_MAX: Final = 1024 * 1024
"""The size limit of a page. It has at least one batch, which may be larger."""
BATCH_BYTES_MAX: Final = 64 * 1024 * 1024
"""The largest batch that is sent whole. An answer with more might exceed what the caller takes."""
TIMEOUT_S: Final = 10.0
TRIM_POINT_S_MAX: Final = 1.0


class LogReadService:
    """Returns pages of a log to `restatectl`. Errors are GrpcErrors."""

    def __init__(self, bifrost: Bifrost, metadata: MetadataCache) -> None:
        self._bifrost = bifrost
        self._metadata = metadata

    async def read_log(self, request: ReadLogRequest) -> ReadLogResponse:
        log = LogId(request.log_id)
        try:
            with (
                as_status(StatusCode.NOT_FOUND, UnknownLog),
                as_status(StatusCode.UNAVAILABLE, LogUnavailable),
            ):
                async with asyncio.timeout(TIMEOUT_S):
                    return await self._page(log, request)
        except TimeoutError:
            text = f"the log servers of log {log} did not answer within {TIMEOUT_S:.0f} s"
            raise GrpcError(StatusCode.UNAVAILABLE, text) from None

    async def _page(self, log: LogId, request: ReadLogRequest) -> ReadLogResponse:
        first, last = Lsn(max(request.from_lsn, OLDEST_LSN)), request.to_lsn
        page, chain = ReadLogResponse(), self._metadata.logs.value.chain(log)
        # Ended segments can be read even while the tail of the open one cannot be found.
        if chain is None or last >= chain.tail.base_lsn:
            page.tail_lsn = (await self._bifrost.find_tail(log)).tail.lsn
            last = min(last, page.tail_lsn - 1)
        if first > last:
            return page
        for delivery in await self._deliveries(log, first):
            if delivery.first > last:
                break
            page.stretches.append(stretch_of(delivery, last))
            if not isinstance(delivery, TrimGap) and len(delivery.batch.body) > PAGE_BYTES_MAX:
                break
        return page

    async def _deliveries(self, log: LogId, first: Lsn) -> Sequence[Delivery]:
        # A cache may still have trimmed records, and each node should give the same answer.
        with suppress(LogUnavailable, TimeoutError):
            async with asyncio.timeout(TRIM_POINT_S_MAX):
                if first <= (trim_point := await self._bifrost.trim_point(log)):
                    return [TrimGap(first, trim_point)]
        return await self._bifrost.reader(log, first).next(PAGE_BYTES_MAX)


def stretch_of(delivery: Delivery, last: int) -> LogStretch:
    """Convert a delivery to a `LogStretch` that ends at the LSN `last` at the latest.

    If the batch is too large, the stretch has only its first record. If that record is too large
    too, the stretch has only its size.
    """
    first = delivery.first
    if isinstance(delivery, TrimGap):
        return LogStretch(first_lsn=first, last_lsn=min(delivery.last, last), is_trimmed=True)
    batch = delivery.batch
    count = 1 if len(batch.body) > BATCH_BYTES_MAX else last - first + 1
    if count < batch.count:
        batch = cut(batch, 0, count)
    if len(batch.body) > BATCH_BYTES_MAX:
        return LogStretch(first_lsn=first, last_lsn=first, omitted_bytes=len(batch.body))
    return LogStretch(first_lsn=first, last_lsn=first + batch.count - 1, body=batch.body)
