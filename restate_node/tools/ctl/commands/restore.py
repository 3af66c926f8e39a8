"""`restatectl restore`: turns new nodes into the cluster of a backup.

    one node restores and provisions ─▶ other nodes copy the stores ─▶ summary

The request goes to one node only: two would both restore, and one of them in vain.
"""

from __future__ import annotations

import asyncio
from typing import Annotated, Final

import typer

from restate_node.tools.ctl.arguments import DryRun, Replication
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.failures import failures_text
from restate_node.tools.ctl.client.node_client import NodeClient
from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.edits.configuration import parse_replication
from restate_node.tools.ctl.errors import CallFailed, CtlError, parsing
from restate_node.tools.ctl.output.backup_rows import ProgressReceiver, StepProgress, restore_report
from restate_node.tools.ctl.output.render import Report
from restate_node.types.archives.snapshots import parse_destination
from restate_node.types.ids import PartitionId
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.backups import RestoreSummary
from restate_node.types.nodes import Role
from restate_node.types.partitions import PARTITIONS_MAX
from restate_node.types.texts.time_parsing import parse_moment_ms
from restate_node.wire.metadata_keys import epoch_metadata_key
from restate_node.wire.partitions import decode_epoch_metadata
from restate_node.wire.pb.backup_pb2 import RestoreRequest
from restate_node.wire.pb.metadata_proxy_svc_pb2 import GetRequest
from restate_node.wire.pb.methods import BackupSvc, MetadataProxySvc

POLL_S: Final = 0.5
FOUNDER_ROLES: Final = frozenset((Role.WORKER.value, Role.METADATA_SERVER.value))
RUN_AGAIN: Final = "run the command again"

app = single()


@command(app, "restore")
async def restore(
    session: Session,
    source: Annotated[
        str, typer.Option("--from", metavar="URL", help="The backup, as the nodes reach it.")
    ],
    to_time: Annotated[
        str | None,
        typer.Option(metavar="T", help="Such as 2026-12-24T18:00:00Z. Default: the newest time."),
    ] = None,
    history: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="As `backup list` shows it. Default: the newest one."),
    ] = None,
    replication: Replication = None,
    num_partitions: Annotated[
        int | None,
        typer.Option(
            "--num-partitions",
            "-n",
            **bounds(1, PARTITIONS_MAX),
            help="A multiple of the former number.",
        ),
    ] = None,
    dry_run: DryRun = False,
) -> Report:
    """Restore a backup to new nodes that are not provisioned. The cluster starts on hold.

    The command ends when each partition has all its replicas. It can be interrupted and run again,
    and never changes a cluster that exists. A time without a zone is one of this machine's zone.

    Examples:
      restatectl restore --from s3://bucket/prefix
      restatectl restore --from s3://bucket/prefix --to-time 2026-12-24T17:59:59Z --dry-run

    JSON:
      {"outcome", "cluster", "restored_to", "history", "full_backup", "replayed_records",
      "partitions", "replication", "deployments", "invocations_to_continue", "overdue_timers",
      "messages_under_way", "warnings"}; outcome is restored or dry-run
    """
    with parsing():
        parse_destination(source, "--from")
    with parsing("invalid value for --to-time"):
        to_ms = None if to_time is None else parse_moment_ms(to_time, session.times.now_ms)
    wanted = parse_replication("invalid value for --replication", replication)
    request = RestoreRequest(
        source=source,
        to_ms=to_ms,
        num_partitions=num_partitions,
        replication=None if wanted is None else str(wanted),
        dry_run=dry_run,
        history=history,
    )
    node_client = await _founder(session)
    try:
        with ProgressReceiver(RestoreSummary) as reports:
            await node_client.follow(BackupSvc.Restore, request, reports.take)
    except CallFailed as failure:
        raise CtlError(_failure_text(failure)) from None
    summary = reports.result()
    if not dry_run:
        await _wait_for_replicas(node_client, summary)
    return restore_report(summary)


async def _founder(session: Session) -> NodeClient:
    """The node to ask for the restore.

    A node that already belongs to a cluster comes first, and then one with the roles to found a
    cluster. Ties go by the order of the addresses, so a repeated command asks the same node.
    """
    answers, failures = await session.cluster.first_answers(lambda _: True)
    if not answers:
        raise CtlError(failures_text("nothing was restored", failures))
    order = [address.target for address in session.cluster.addresses]
    return min(
        answers,
        key=lambda answer: (
            not answer.ident.nodes_config_version,
            not FOUNDER_ROLES.issubset(answer.ident.roles),
            order.index(answer.node_client.address.target),
        ),
    ).node_client


def _failure_text(failure: CallFailed) -> str:
    if failure.unreachable:
        return f"the restore was interrupted: {failure}; {RUN_AGAIN}"
    return f"nothing was restored: {failure.details}"


async def _wait_for_replicas(node_client: NodeClient, summary: RestoreSummary) -> None:
    """Wait until the node that ran the restore no longer has the only copy of any partition."""
    wanted, steps = ReplicationProperty.parse(summary.replication), StepProgress()
    waiting = [PartitionId(number) for number in range(summary.partitions)]
    while waiting:
        try:
            waiting = [one for one in waiting if not await _is_replicated(node_client, one, wanted)]
        except CallFailed as failure:
            if failure.refused:
                steps.end("stopped")
                raise CtlError(
                    f"the replicas are not complete: {failure}; start it, and {RUN_AGAIN}"
                ) from None
        done = summary.partitions - len(waiting)
        steps.show("starting the replicas", done, summary.partitions)
        await asyncio.sleep(POLL_S if waiting else 0)
    steps.end("done")


async def _is_replicated(
    node_client: NodeClient, partition: PartitionId, wanted: ReplicationProperty
) -> bool:
    found = await node_client.call(
        MetadataProxySvc.Get, GetRequest(key=epoch_metadata_key(partition))
    )
    if not found.HasField("value"):
        return False
    epoch = decode_epoch_metadata(found.value.bytes)
    # The controller may raise a replication that nobody has chosen.
    is_placed = epoch.placed is not None and epoch.placed.replication.survives_as_much_as(wanted)
    return is_placed and epoch.next is None and epoch.leader is not None
