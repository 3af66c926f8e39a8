"""`restatectl partitions placement`: on which nodes partitions run, and whether that may change."""

from __future__ import annotations

from functools import partial
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import FreezeReason, OnePartition, Ranges, RangesOrAll
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.edits.compare_and_swap import edit, epoch_metadata
from restate_node.tools.ctl.edits.epochs import (
    UNPLACED,
    Epoch,
    change_epochs,
    chosen_partitions,
    epochs_report,
    next_version,
    read_epochs,
    tell_controller,
)
from restate_node.tools.ctl.edits.node_removal import placement_command, removed_among
from restate_node.tools.ctl.edits.replication_check import conflict_after_write
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.node_lists import check_role, known_nodes, resolve_nodes
from restate_node.tools.ctl.output.columns import Column, Columns, bracketed, via
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.types.ids import Version, nodes_text, plain_text
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Role, by_host
from restate_node.types.partitions import EpochMetadata, PlacementPolicy, ReplicaSetConfiguration

app = noun("On which nodes partitions run, and whether that may change.")


def _names(replicas: ReplicaSetConfiguration) -> list[str]:
    return [plain_text(node) for node in replicas.replica_set]


def _set_text(replicas: ReplicaSetConfiguration) -> str:
    """Format a replica set as `[N1, N2] (v3)`."""
    return f"{bracketed(_names(replicas))} (v{replicas.version})"


def _automatic(policy: PlacementPolicy) -> str:
    return "ENABLED" if policy.freeze_reason is None else f"FROZEN ({policy.freeze_reason})"


_current = via("found.current", _set_text)
PLACEMENTS = Columns[Epoch](
    Column("PARTITION", "partition", "subject"),
    Column("", "current", via("found.current", _names)),
    Column("CURRENT", "", lambda row: _current(row) if row.found else UNPLACED),
    Column("", "next", via("found.next", _names)),
    Column("NEXT", "", "found.next", _set_text),
    Column("", "freeze", "found.placement_policy.freeze_reason"),
    Column("AUTOMATIC PLACEMENT", "", "found.placement_policy", _automatic),
)


@command(app, "set")
async def set_replicas(
    session: Session,
    partition: OnePartition,
    replicas: Annotated[
        list[str] | None,
        typer.Option(
            "--replicas",
            "-r",
            metavar="NODES",
            help="Nodes with the worker role, such as N1,N3. Default: none.",
        ),
    ] = None,
    freeze: Annotated[
        str | None, typer.Option(metavar="REASON", help="Also freeze the placement.")
    ] = None,
) -> Report:
    """Set the nodes on which a partition runs.

    The controller may move it again when nodes come and go, unless it is frozen.

    Example:
      restatectl partitions placement set 0 --replicas N1,N3 --freeze "hardware test"

    JSON:
      {"partition", "replicas", "frozen", "changed"}
    """
    configuration = await session.cluster.nodes_configuration()
    wanted = resolve_nodes(replicas or (), configuration)
    (number,) = await chosen_partitions(session, [str(partition)])
    known = known_nodes(wanted, configuration)
    check_role(known, Role.WORKER)
    for host, nodes in by_host(known).items():
        if len(nodes) > 1:
            names = nodes_text([node.id for node in nodes])
            raise CtlError(f"{names} share the host {host}, which counts as one copy: name one")
    if not wanted:
        session.require(f"Run partition {number} nowhere until the controller places it again?")
    table = await session.cluster.partition_table()
    replication = table.replication or ReplicationProperty.of_nodes(max(1, len(wanted)))
    before = EpochMetadata(Version(0))

    def change(present: EpochMetadata | None) -> EpochMetadata | None:
        nonlocal before
        after = before = present or EpochMetadata(Version(0))
        latest = before.next or before.current
        if latest is None:
            after = before.set_initial_current(replication, wanted, session.times.now_ms)
        elif set(latest.replica_set) != set(wanted):
            after = before.reconfigure(replication, wanted, session.times.now_ms)
        if freeze is not None:
            after = after.with_placement_policy(PlacementPolicy(freeze))
        return next_version(before, after)

    changed = await edit(session.cluster, epoch_metadata(number), change)
    if gone := await removed_among(session.cluster, wanted):
        undo = [placement_command(number, before, without=gone)]
        if freeze is not None and not before.placement_policy.is_frozen:
            undo.append(f"partitions placement unfreeze {number}")
        raise conflict_after_write(f"another command has removed {nodes_text(gone)}", undo)
    notes = await tell_controller(session, [number])
    text = f"Set placement for partition {number}." if changed else "It was so already."
    document: Json = {
        "partition": number,
        "replicas": [plain_text(node) for node in wanted],
        "frozen": freeze,
        "changed": changed,
    }
    return Report(document, (text, *notes))


@command(app, "freeze")
async def freeze_placement(session: Session, ranges: Ranges, reason: FreezeReason) -> Report:
    """Keep partitions on their nodes, even if these nodes fail or drain.

    Example:
      restatectl partitions placement freeze 0-3 --reason "hardware test"

    JSON:
      {"partitions": [{"partition", "changed", "error"}]}
    """
    change = partial(EpochMetadata.with_placement_policy, policy=PlacementPolicy(reason))
    return await change_epochs(session, ranges, change, "Placement of partition {} is frozen")


@command(app, "unfreeze")
async def unfreeze_placement(session: Session, ranges: Ranges) -> Report:
    """Let the controller place partitions again.

    Example:
      restatectl partitions placement unfreeze 0-3

    JSON:
      as `freeze`
    """
    change = partial(EpochMetadata.with_placement_policy, policy=PlacementPolicy())
    return await change_epochs(session, ranges, change, "Placement of partition {} is not frozen")


@command(app, "show", PLACEMENTS)
async def show(session: Session, ranges: RangesOrAll = None) -> Report:
    """Show the current and next replica set of each partition, and whether it is frozen.

    Example:
      restatectl partitions placement show

    JSON:
      {"partitions": [{{columns}}]}
    """
    return epochs_report(await read_epochs(session, ranges), PLACEMENTS)
