"""`restatectl partitions leadership`: where leaders should be, and whether they may move."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import FreezeReason, Ranges, RangesOrAll
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.commands.partitions.listing import processors
from restate_node.tools.ctl.edits.epochs import (
    UNPLACED,
    Epoch,
    change_epochs,
    epochs_report,
    read_epochs,
)
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.node_lists import check_role, known_nodes, resolve_node
from restate_node.tools.ctl.output.columns import ABSENT, Column, Columns, via
from restate_node.tools.ctl.output.render import Report
from restate_node.types.ids import nodes_text, plain_text
from restate_node.types.nodes import Role
from restate_node.types.partitions import EpochMetadata, LeaderAffinity, NodeAffinity

app = noun("Where the leaders of partitions should be, and whether they may move.")


@dataclass(frozen=True, slots=True)
class LeaderRow(Epoch):
    """A partition and its leader."""

    leader: str | None


def affinity_text(affinity: LeaderAffinity) -> str:
    """Format a leader's affinity: a node such as `N2`, or a location."""
    if isinstance(affinity, NodeAffinity):
        return plain_text(affinity.node)
    return str(affinity.location)


LEADERSHIP = Columns[LeaderRow](
    Column("PARTITION", "partition", "subject"),
    Column("", "leader", "leader"),
    Column("LEADER", "", lambda row: row.leader if row.found else UNPLACED),
    Column("PINNED", "pinned", via("found.leadership_policy.affinity", affinity_text)),
    Column("FREEZE", "freeze", "found.leadership_policy.freeze_reason", lambda why: why or ABSENT),
)


@command(app, "pin")
async def pin(
    session: Session,
    ranges: Ranges,
    node: Annotated[
        str, typer.Option(metavar="NODE", help="A node with the worker role, such as N2.")
    ],
) -> Report:
    """Prefer a node as the leader of partitions. It must be one of their replicas.

    Example:
      restatectl partitions leadership pin 0-3 --node N2

    JSON:
      {"partitions": [{"partition", "changed", "error"}]}
    """
    nodes = await session.cluster.nodes_configuration()
    wanted = resolve_node(node, nodes)
    known = known_nodes([wanted], nodes)
    check_role(known, Role.WORKER, "it cannot lead")

    def change(present: EpochMetadata) -> EpochMetadata:
        if wanted not in present.replicas:
            nodes = nodes_text(present.replicas)
            raise CtlError(f"{plain_text(wanted)} is no replica; choose one of {nodes}")
        return _with_policy(present, affinity=NodeAffinity(wanted))

    done = f"Leadership of partition {{}} is pinned to {plain_text(wanted)}"
    return await change_epochs(session, ranges, change, done)


@command(app, "unpin")
async def unpin(session: Session, ranges: Ranges) -> Report:
    """Let any replica lead again.

    Example:
      restatectl partitions leadership unpin 0-3

    JSON:
      as `pin`
    """
    change = partial(_with_policy, affinity=None)
    return await change_epochs(session, ranges, change, "Partition {} is not pinned")


@command(app, "freeze")
async def freeze(session: Session, ranges: Ranges, reason: FreezeReason) -> Report:
    """Keep the leaders of partitions where they are, even when they fail.

    Example:
      restatectl partitions leadership freeze 0 --reason "under investigation"

    JSON:
      as `pin`
    """
    change = partial(_with_policy, freeze_reason=reason)
    return await change_epochs(session, ranges, change, "Leadership of partition {} is frozen")


@command(app, "unfreeze")
async def unfreeze(session: Session, ranges: Ranges) -> Report:
    """Let leaders move again.

    Example:
      restatectl partitions leadership unfreeze 0

    JSON:
      as `pin`
    """
    change = partial(_with_policy, freeze_reason=None)
    return await change_epochs(session, ranges, change, "Leadership of partition {} is not frozen")


@command(app, "show", LEADERSHIP)
async def show(session: Session, ranges: RangesOrAll = None) -> Report:
    """Show the leader of each partition, and whether it is pinned or frozen.

    Example:
      restatectl partitions leadership show

    JSON:
      {"partitions": [{{columns}}]}
    """
    epochs = await read_epochs(session, ranges)
    running = processors(await session.cluster.state())
    leaders = {one.partition: f"N{one.node.id}" for one in running if one.leads}
    rows = [LeaderRow(one.subject, one.answer, leaders.get(one.subject)) for one in epochs]
    return epochs_report(rows, LEADERSHIP)


def _with_policy(present: EpochMetadata, **changes: LeaderAffinity | str | None) -> EpochMetadata:
    return present.with_leadership_policy(replace(present.leadership_policy, **changes))
