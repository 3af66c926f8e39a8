"""Deliberate bugs in ingestion."""

from __future__ import annotations

from restate_node.protocol.dedup import Number
from restate_node.protocol.partition.commands import ingest
from restate_node.protocol.partition.rows.backlog_table import Backlog
from restate_node.roles.worker.leader.requests import ingestion as ingestion_requests
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.messages.ingestion import IngestReply


@mutant(ingest, "is_new")
def highest_offset_is_new(_: Original, highest: Number | None, number: Number) -> bool:
    """A partition accepts the highest offset of a producer again (I1)."""
    return highest is None or number >= highest


@mutant(ingest, "read_backlog")
def batch_overtakes_backlog(*_: object) -> Backlog:
    """A small batch starts while earlier calls of its producer wait in the backlog (I1)."""
    return Backlog()


@mutant(ingestion_requests, "IngestReply")
def full_backlog_acknowledges(*_: object, **__: bool) -> IngestReply:
    """A leader confirms a batch that it has rejected, so the records are lost (I1)."""
    return IngestReply()
