"""Reads a log page by page. Each page may come from another node, so one may fail meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from restate_node.tools.ctl.arguments import LSN_MAX
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.command import check_reader, emit
from restate_node.tools.ctl.errors import CtlError, one_line
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import ReadLogRequest, ReadLogResponse

IDLE_PAUSE_S: Final = 0.25
RETRY_PAUSE_S: Final = 1.0


async def read_page(cluster: ClusterClient, log: int, first: int, last: int) -> ReadLogResponse:
    """Read a page from the first node that can. Raises CtlError."""
    request = ReadLogRequest(log_id=log, from_lsn=first, to_lsn=last)
    return await cluster.try_each(OperatorSvc.ReadLog, request)


async def tail_of(cluster: ClusterClient, log: int) -> int:
    """The LSN that the next record will get."""
    return (await read_page(cluster, log, LSN_MAX, LSN_MAX)).tail_lsn


async def pages(
    cluster: ClusterClient, log: int, first: int, last: int
) -> AsyncIterator[ReadLogResponse]:
    """Read a log in pages, from `first` to `last`. Yields at least one page.

    It stops earlier at the first tail that a page reports, so it does not follow new appends.
    """
    while True:
        page = await read_page(cluster, log, first, last)
        yield page
        last = min(last, page.tail_lsn - 1) if page.HasField("tail_lsn") else last
        if not page.stretches or (first := page.stretches[-1].last_lsn + 1) > last:
            return


async def followed(cluster: ClusterClient, log: int, first: int) -> AsyncIterator[ReadLogResponse]:
    """Yield a log's pages forever, as new records arrive.

    While no node can read the log, it prints one notice, and keeps retrying.
    """
    is_failing = False
    while True:
        check_reader()
        try:
            page = await read_page(cluster, log, first, LSN_MAX)
        except CtlError as failed:
            if not is_failing:
                emit(f"Waiting for LSN {first}: {one_line(str(failed))}\n", to_stderr=True)
            is_failing = True
            await asyncio.sleep(RETRY_PAUSE_S)
            cluster.forgive()
            continue
        is_failing = False
        yield page
        first = page.stretches[-1].last_lsn + 1 if page.stretches else first
        if first >= page.tail_lsn:
            await asyncio.sleep(IDLE_PAUSE_S)
