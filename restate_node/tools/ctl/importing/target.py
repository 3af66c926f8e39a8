"""Sends the commands of an import to this cluster, and reads the digests of its rows.

One batch is on its way at a time, which keeps the order of queues and bounds the nodes' memory.
Drives `protocol.importing.splitting`.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Iterator
from typing import Final

import msgspec

from restate_node.protocol.importing.digests import Tally
from restate_node.protocol.importing.refusals import Cause, Refused
from restate_node.protocol.importing.splitting import Splitter
from restate_node.tools.ctl.client.admin_api import call_admin_api
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.importing.spool import Command, Spool
from restate_node.tools.ctl.output.progress import Meter
from restate_node.types.execution.large_values import (
    INLINE_BYTES_MAX,
    MARK,
    REFERENCE_BYTES,
    Reference,
)
from restate_node.types.messages.imports import (
    BATCH_RECORDS_MAX,
    DIGESTS_ROUTE,
    RECORDS_ROUTE,
    ClusterDigests,
    DigestCursor,
    Digests,
)
from restate_node.types.wal import ImportInvocation
from restate_node.wire.value_splitter import split_entry

BATCH_BYTES_MAX: Final = 1024 * 1024
"""A batch ends with the record that exceeds this size."""
RECORD_BYTES_MAX: Final = 8 * 1024 * 1024
"""In JSON. With the rest of its batch, the record must fit into a request to the admin API."""
TIMEOUT_MS: Final = 120_000
_SPLITTER: Final = Splitter(
    lambda: Reference(MARK + secrets.token_bytes(REFERENCE_BYTES - len(MARK))), split_entry
)
_encode = msgspec.json.Encoder().encode


def check_size(command: Command, size_bytes: int) -> None:
    """Raise Refused if a part of this command, which has about this size, cannot be sent."""
    if size_bytes > INLINE_BYTES_MAX:
        largest = max(len(_encode(one)) for one in _SPLITTER.split(command))
        if largest > RECORD_BYTES_MAX:
            raise Refused(Cause.UNREADABLE, f"it has {largest} bytes that are no value")


async def send_commands(
    cluster: ClusterClient, spool: Spool, held_since_ms: int, deployments: dict[str, str]
) -> None:
    """Return when all commands are applied. Raises CtlError."""
    batches = _batches(spool, deployments)
    with Meter("Importing", spool.count_commands()) as meter:
        batch = next(batches, None)
        while batch is not None:
            records, commands = batch
            body = {"held_since_ms": held_since_ms, "records": records}
            following = asyncio.ensure_future(asyncio.to_thread(next, batches, None))
            try:
                await call_admin_api(cluster, f"POST {RECORDS_ROUTE}", body, object, TIMEOUT_MS)
            finally:
                batch = await following
            meter.add(commands)


async def read_digests(cluster: ClusterClient, *, until_any: bool = False) -> Digests:
    """The digests of all rows, or of the first ones that have any fact. Raises CtlError."""
    tally, cursor, route = Tally(), DigestCursor(), f"POST {DIGESTS_ROUTE}"
    with Meter("Comparing") as meter:
        while cursor is not None:
            page = await call_admin_api(cluster, route, cursor, ClusterDigests, TIMEOUT_MS)
            tally.merge(page.digests)
            meter.add(facts := sum(count for count, _ in page.digests.values()))
            cursor = None if until_any and facts else page.next
    return tally.digests


def _batches(spool: Spool, deployments: dict[str, str]) -> Iterator[tuple[list[msgspec.Raw], int]]:
    """The encoded records of each batch, and the number of commands that end in it."""
    records, size_bytes, commands = list[msgspec.Raw](), 0, 0
    for partition_key, command in spool.commands():
        for part in _SPLITTER.split(_repinned(command, deployments)):
            if len(records) == BATCH_RECORDS_MAX or size_bytes > BATCH_BYTES_MAX:
                yield records, commands
                records, size_bytes, commands = [], 0, 0
            records.append(msgspec.Raw(_encode((partition_key, part))))
            size_bytes += len(records[-1])
        commands += 1
    if records:
        yield records, commands


def _repinned(command: Command, deployments: dict[str, str]) -> Command:
    """The command with the new id of its deployment. An ended one may name a removed deployment."""
    if not (isinstance(command, ImportInvocation) and command.status and command.status.pinned):
        return command
    replace, old = msgspec.structs.replace, command.status.pinned
    pinned = replace(old, deployment=deployments.get(old.deployment, old.deployment))
    return replace(command, status=replace(command.status, pinned=pinned))
