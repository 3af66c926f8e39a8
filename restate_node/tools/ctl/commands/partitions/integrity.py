"""`restatectl partitions verify` and `rebuild`: compare replicas, and replace a wrong one."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, Final

import typer

from restate_node.tools.ctl.arguments import OnePartition, RangesOrAll
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.edits.epochs import chosen_partitions
from restate_node.tools.ctl.errors import UNKNOWN_HOST, CtlError, UsageError
from restate_node.tools.ctl.node_lists import check_role, known_nodes, resolve_node
from restate_node.tools.ctl.output.columns import ABSENT, Column, Columns
from restate_node.tools.ctl.output.progress import Progress, ProgressBar, bar_line
from restate_node.tools.ctl.output.render import Block, Cell, Json, Report, Style
from restate_node.tools.ctl.output.snapshot_rows import problems_by_reason
from restate_node.types.ids import PartitionId, plain_text
from restate_node.types.nodes import Role
from restate_node.wire.pb.integrity_pb2 import (
    DifferingKey,
    RebuildReplicaRequest,
    RebuildReplicaResponse,
    Verdict,
    VerifyPartitionRequest,
    VerifyPartitionResponse,
)
from restate_node.wire.pb.methods import IntegritySvc

EQUAL, DIFFERENT, UNKNOWN = "equal", "different", "unknown"
_STYLES: Final = {EQUAL: Style.GOOD, DIFFERENT: Style.BAD}

app = part()


@dataclass(frozen=True, slots=True)
class ComparisonRow:
    """The result of comparing a partition's replicas. With an `error`, no comparison took place."""

    partition: PartitionId
    verdict: Verdict
    error: str | None = None

    @property
    def problem(self) -> str | None:
        """The comparison's error, or why some replicas did not answer. None if all did."""
        silent = sorted(self.verdict.silent.items())
        return self.error or "; ".join(f"N{node}: {reason}" for node, reason in silent) or None


@dataclass(frozen=True, slots=True)
class RowDifference:
    """A stored row that differs between the replicas of a partition."""

    partition: PartitionId
    row: DifferingKey


def _names(nodes: Iterable[int]) -> list[str]:
    return [f"N{node}" for node in nodes]


def _joined(names: Sequence[str]) -> str:
    return ",".join(names) or ABSENT


COMPARED = Columns[ComparisonRow](
    Column("ID", "partition", "partition"),
    Column("RESULT", "result", "verdict.result", lambda r: Cell(r, _STYLES.get(r, Style.WARNING))),
    Column("LSN", "lsn", lambda row: row.verdict.lsn or None),
    Column("ROWS", "rows", lambda row: row.verdict.rows or None),
    Column("COMPARED", "compared", lambda row: _names(row.verdict.compared), _joined),
    Column("", "problem", "problem"),
)
DIFFERENCES = Columns[RowDifference](
    Column("ID", "partition", "partition"),
    Column("KEY", "key", "row.key"),
    Column(
        "SAME-VALUE",
        "same_value",
        lambda one: [_names(group.nodes) for group in one.row.groups],
        lambda groups: " | ".join(map(_joined, groups)),
    ),
    Column("MISSING", "missing", lambda one: _names(one.row.missing), _joined),
)


@command(app, "verify", COMPARED, DIFFERENCES)
async def verify(session: Session, ranges: RangesOrAll = None) -> Report:
    """Compare the rows of all replicas of partitions, at the same LSN.

    The result is equal, different or unknown. For a difference, the command lists up to 20 keys,
    with the nodes that have the same value. The partition then takes no snapshots and keeps its
    log, until a later comparison is equal. The exit code is 1 unless all partitions are equal.

    Examples:
      restatectl partitions verify
      restatectl partitions verify 0-3

    JSON:
      {"partitions": [{{columns}}], "differences": [{{columns}}]}
    """
    partitions, bar = await chosen_partitions(session, ranges), ProgressBar()
    done: list[ComparisonRow] = []

    async def one(partition: PartitionId) -> None:
        done.append(await _compare(session, partition))
        bar.draw(bar_line("Comparing", len(done), len(partitions), "partitions"))

    await session.cluster.each(partitions, one)
    bar.clear()
    return verify_report(sorted(done, key=lambda compared: compared.partition))


@command(app, "rebuild")
async def rebuild(
    session: Session,
    partition: OnePartition,
    node: Annotated[str, typer.Option(metavar="NODE", help="The node of the replica, such as N2.")],
    source: Annotated[
        str | None,
        typer.Option("--from", metavar="NODE", help="Copy this node's store, even if they differ."),
    ] = None,
) -> Report:
    """Replace the store of one replica, and wait until the new one has caught up.

    The source is another replica, a snapshot, or a log that was never trimmed. While replicas
    differ, it is only such a log, or the node of --from. Without a source, nothing changes. After
    Ctrl-C, the node goes on.

    Examples:
      restatectl partitions rebuild 3 --node N2
      restatectl partitions rebuild 3 --node N2 --from N1

    JSON:
      {"partition", "node", "kept_in"}
    """
    nodes = await session.cluster.nodes_configuration()
    target = resolve_node(node, nodes)
    chosen = None if source is None else resolve_node(source, nodes)
    if chosen == target:
        raise UsageError("--from names the node of --node: choose another replica")
    [number] = await chosen_partitions(session, [str(partition)])
    named = [target] if chosen is None else [target, chosen]
    nodes = known_nodes(named, await session.cluster.nodes_configuration())
    check_role(nodes, Role.WORKER)
    name = f"replica of partition {number} on {plain_text(target)}"
    session.require(f"Replace the {name}? It stops meanwhile.")
    progress, last = Progress(f"Rebuilding the {name}"), RebuildReplicaResponse()

    def take(response: RebuildReplicaResponse) -> None:
        last.CopyFrom(response)
        if response.is_done:
            progress.end("done")
        else:
            progress.show(response.received_bytes, response.size_bytes)

    request = RebuildReplicaRequest(partition_id=number, source=chosen)
    await session.cluster.client_for(nodes[0]).follow(IntegritySvc.RebuildReplica, request, take)
    lines = [f"The {name} was rebuilt."]
    if last.kept_in:
        lines.append(f"Its former store stays in {last.kept_in}, until you delete it.")
        lines.append(f"To end the difference, run `restatectl partitions verify {number}`.")
    kept_in = last.kept_in or None
    document: Json = {"partition": number, "node": plain_text(target), "kept_in": kept_in}
    return Report(document, tuple(lines))


async def _compare(session: Session, partition: PartitionId) -> ComparisonRow:
    verdict = Verdict(result=UNKNOWN)

    def take(response: VerifyPartitionResponse) -> None:
        if response.HasField("verdict"):
            verdict.CopyFrom(response.verdict)

    request = VerifyPartitionRequest(partition_id=partition)
    try:
        await session.cluster.follow_any(IntegritySvc.VerifyPartition, request, Role.WORKER, take)
    except CtlError as error:
        return ComparisonRow(partition, verdict, _error_text(error))
    return ComparisonRow(partition, verdict)


def _error_text(error: CtlError) -> str:
    if not isinstance(error, CallsFailed):
        return str(error)
    if error.last_is("FAILED_PRECONDITION"):
        return error.failures[-1].reason
    if hidden := [failure for failure in error.failures if failure.reason == UNKNOWN_HOST]:
        return str(CallsFailed(hidden))
    return "no leader answers: see `restatectl partitions list`"


def verify_report(compared: Sequence[ComparisonRow]) -> Report:
    """The report of `partitions verify`: a row per partition, and one per differing key."""
    differences = [
        RowDifference(one.partition, row) for one in compared for row in one.verdict.keys
    ]
    blocks: list[Block] = [COMPARED.table(compared)]
    if differences:
        blocks += ["", DIFFERENCES.table(differences)]
    if any(one.verdict.result == EQUAL and len(one.verdict.compared) == 1 for one in compared):
        blocks += ["", "A partition with one replica was only read: no other replica confirms it."]
    document: Json = {
        "partitions": COMPARED.documents(compared),
        "differences": DIFFERENCES.documents(differences),
    }
    return Report(document, tuple(blocks), tuple(_problems(compared)))


def _problems(compared: Sequence[ComparisonRow]) -> Iterator[str]:
    for one in compared:
        if one.verdict.result == DIFFERENT:
            yield (
                f"the replicas of partition {one.partition} differ: replace the wrong one with "
                f"`restatectl partitions rebuild {one.partition} --node WRONG --from RIGHT`"
            )
    reasons = {one.partition: one.problem for one in compared if one.problem}
    yield from problems_by_reason("compare all replicas of", reasons)
