"""Answers the requests of an import: it appends the records, and hashes the rows for the proof."""

from __future__ import annotations

from functools import partial

from restate_node.bifrost.errors import AppendFailed
from restate_node.fabric.router import Reply
from restate_node.protocol.importing.digests import digest_page
from restate_node.protocol.partition.rows.value_table import large_value_in, pieces_of
from restate_node.roles.worker.leader.requests.context import LeaderRequests, failure_of
from restate_node.types import wal
from restate_node.types.data_format import Feature
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.imports import DigestRows, ImportRecords, RecordsApplied
from restate_node.wire.value_splitter import with_values


def import_records(leader: LeaderRequests, request: ImportRecords, reply: Reply) -> None:
    """Append the records; reply when all are applied. Raises RpcFailure."""
    # After the hold, a late request could bring back state or an invocation that has been deleted.
    if not leader.context.services.slots.is_held.value:
        raise RpcFailure(RpcCode.NOT_READY, "the leader is not on hold")
    if not leader.context.services.cluster_format.may_write(Feature.IMPORTS):
        raise RpcFailure(RpcCode.NOT_READY, "the leader knows of a node of an earlier release")
    for key, _ in request.records:
        leader.check_can_append(key)
    failures: list[AppendFailed] = []

    def committed(result: Lsn | AppendFailed) -> None:
        if isinstance(result, AppendFailed):
            failures.append(result)

    def applied() -> None:
        reply(failure_of(failures[0]) if failures else RecordsApplied())

    for key, command in request.records:
        leader.append(key, command, committed)
    leader.append(leader.partition.key_range.start, wal.NOTHING, leader.unknown.ask(applied, reply))


def digest_rows(leader: LeaderRequests, request: DigestRows, reply: Reply) -> None:
    """Hash a page of rows. The first page proves that this node still leads. Raises RpcFailure."""
    store = leader.store

    def whole_entry(payload: bytes) -> bytes:
        parts = with_values(payload, partial(large_value_in, store))
        return b"".join(
            part if isinstance(part, bytes) else b"".join(pieces_of(store, part)) for part in parts
        )

    def answer() -> None:
        reply(digest_page(store, request.start, whole_entry))

    if request.start:
        answer()
    else:
        leader.append_barrier(leader.partition.key_range.start, answer, reply)
