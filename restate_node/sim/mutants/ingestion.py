"""Deliberate bugs in ingestion."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.backlog_table import Backlog
from restate_node.protocol.partition.commands import ingest
from restate_node.roles.worker import leader_work
from restate_node.runtime.simulated.substitution import Substitution
from restate_node.sim.mutant import Mutant
from restate_node.types.ingestion import Ingested


def _is_not_older(highest: tuple[int, int] | None, number: tuple[int, int]) -> bool:
    return highest is None or number >= highest


def _no_backlog(*_: object) -> Backlog:
    return Backlog()


def _never_full(**_: bool) -> Ingested:
    return Ingested()


INGESTION_MUTANTS: Final = (
    Mutant(
        "highest-offset-is-new",
        "a partition accepts the highest offset of a producer again (I1)",
        (Substitution(ingest, "is_new", lambda _: _is_not_older),),
    ),
    Mutant(
        "batch-overtakes-backlog",
        "a small batch starts while earlier calls of its producer wait in the backlog (I1)",
        (Substitution(ingest, "read_backlog", lambda _: _no_backlog),),
    ),
    Mutant(
        "full-backlog-acknowledges",
        "a leader confirms a batch that it has rejected, so the records are lost (I1)",
        (Substitution(leader_work, "Ingested", lambda _: _never_full),),
    ),
)
