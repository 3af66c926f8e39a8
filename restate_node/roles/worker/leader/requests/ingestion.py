"""Answers the requests of producers: they write batches, and ask where to continue."""

from __future__ import annotations

from restate_node.bifrost.errors import AppendFailed
from restate_node.fabric.router import Reply
from restate_node.protocol.partition.rows.bookmark_table import read_last_record
from restate_node.roles.worker.leader.requests.context import LeaderRequests, failure_of
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.ingestion import (
    IngestBatch,
    IngestReply,
    LastRecords,
    ReadLastRecords,
)


def ingest(leader: LeaderRequests, request: IngestBatch, reply: Reply) -> None:
    """Write a producer's batch; reply when it is in the log. Raises RpcFailure."""
    key = leader.partition.key_range.start
    leader.check_can_append(key)
    command = leader.backlogs.admit(request)
    if command is None:
        reply(IngestReply(is_backlog_full=True))
        return

    def committed(result: Lsn | AppendFailed) -> None:
        reply(failure_of(result) if isinstance(result, AppendFailed) else IngestReply())

    leader.append(key, command, committed)


def read_last_records(leader: LeaderRequests, request: ReadLastRecords, reply: Reply) -> None:
    """Reply with each producer's last record, once all acknowledged batches are applied.

    Raises RpcFailure.
    """

    def answer() -> None:
        number = leader.partition.id
        found = (read_last_record(leader.store, number, each) for each in request.producers)
        reply(LastRecords(tuple(filter(None, found))))

    leader.append_barrier(leader.partition.key_range.start, answer, reply)
