"""`restatectl provision`: turns new nodes into a cluster.

    dry run ──▶ what would be ──▶ question ──▶ the same values, for real

The request goes only to the node that answered the dry run. If its answer is lost, no other node is
asked, because that one might found a second cluster.
"""

from __future__ import annotations

import asyncio
from typing import Annotated, Final, Literal

import typer
from google.protobuf.empty_pb2 import Empty

from restate_node.tools.ctl.arguments import (
    DryRun,
    LogProvider,
    LogReplication,
    NodesetSize,
    PartitionCount,
    PartitionReplication,
    Replication,
)
from restate_node.tools.ctl.client.failures import failures_text
from restate_node.tools.ctl.client.node_client import NodeClient
from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.edits.configuration import parse_replication
from restate_node.tools.ctl.errors import CallFailed, CtlError, UsageError
from restate_node.tools.ctl.output.configuration_rows import (
    EVERYWHERE,
    configuration_document,
    configuration_lines,
    log_replication,
    partition_replication,
)
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.log.chains import Logs, ProviderConfiguration
from restate_node.types.partitions import PartitionTable
from restate_node.wire.logs import decode_logs
from restate_node.wire.partitions import decode_partition_table
from restate_node.wire.pb.cluster_pb2 import ReplicationProperty as ReplicationMessage
from restate_node.wire.pb.methods import NodeCtlSvc
from restate_node.wire.pb.node_ctl_svc_pb2 import (
    ClusterFeature,
    ProvisionClusterRequest,
    ProvisionClusterResponse,
)
from restate_node.wire.storage_codec import CodecError

READS_MAX: Final = 40
READ_PAUSE_S: Final = 0.25

Outcome = Literal["provisioned", "already-provisioned", "dry-run"]

_OUTCOME_TEXT: dict[Outcome, str] = {
    "provisioned": "✅ Cluster has been successfully provisioned.",
    "already-provisioned": "🤷 Cluster has already been provisioned: see `restatectl config get`.",
    "dry-run": "Dry run: nothing was changed.",
}
_FEATURES = {
    "controlled-idempotent-sharding": ClusterFeature.CONTROLLED_IDEMPOTENT_SHARDING,
}

app = single()


@command(app, "provision")
async def provision(
    session: Session,
    num_partitions: PartitionCount = None,
    replication: Replication = None,
    log_replication: LogReplication = None,
    partition_replication: PartitionReplication = None,
    log_provider: LogProvider = None,
    log_default_nodeset_size: NodesetSize = None,
    disable_feature: Annotated[
        list[str] | None,
        typer.Option(help="A feature to turn off: controlled-idempotent-sharding."),
    ] = None,
    dry_run: DryRun = False,
) -> Report:
    """Provision a new cluster, after showing its configuration and asking for confirmation.

    The defaults come from the configuration of the node. Repeating the command changes nothing. It
    fails if the cluster exists with other values than the flags.

    Examples:
      restatectl provision --num-partitions 8 --replication 2
      restatectl provision --dry-run

    JSON:
      {"outcome", "configuration", "features"}; outcome is provisioned, already-provisioned or
      dry-run; configuration as in `config get`, null if the cluster exists already
    """
    if replication is not None and (log_replication or partition_replication):
        raise UsageError("--replication sets both: leave out --log- and --partition-replication")
    both = _replication("--replication", replication)
    request = ProvisionClusterRequest(
        dry_run=True,
        num_partitions=num_partitions,
        partition_replication=_replication("--partition-replication", partition_replication)
        or both,
        log_replication=_replication("--log-replication", log_replication) or both,
        log_provider=_provider(log_provider),
        target_nodeset_size=log_default_nodeset_size,
        disabled_features=[_feature(name) for name in disable_feature or ()],
    )
    answer = await _dry_run(session, request)
    if answer is None:
        return await _existing(session, request)
    node_client, preview = answer
    if dry_run:
        return provision_report("dry-run", preview)
    session.show(*preview_lines(preview))
    session.require("Provision cluster with this configuration?")
    if await _for_real(session, node_client, request, preview) == "provisioned":
        return provision_report("provisioned", preview)
    return await _existing(session, request)


async def _existing(session: Session, asked: ProvisionClusterRequest) -> Report:
    """The report for a cluster that exists already.

    Raises CtlError if it has other values than the flags.
    """
    if asked != ProvisionClusterRequest(dry_run=True, disabled_features=asked.disabled_features):
        table, logs = await _stored_configuration(session)
        if found := differences(asked, table, logs.configuration):
            raise CtlError(
                f"the cluster exists already, with {', and '.join(found)}: see `restatectl config "
                "get`. Set auto-provision = false on all nodes before their first start"
            )
    return provision_report("already-provisioned", None)


async def _stored_configuration(session: Session) -> tuple[PartitionTable, Logs]:
    """Read the partition table and logs.

    Another node may still be provisioning the cluster, and no admin node need run yet.
    """
    for _ in range(READS_MAX):
        copies = await session.cluster.newest_copies()
        table, logs = map(copies.get, (MetadataKind.PARTITION_TABLE, MetadataKind.LOGS))
        if table is not None and logs is not None:
            try:
                return decode_partition_table(table), decode_logs(logs)
            except CodecError as error:
                raise CtlError(f"a node sent an unreadable object: {error}") from None
        await asyncio.sleep(READ_PAUSE_S)
    raise CtlError(
        "the cluster exists already, but its values cannot be compared with the flags yet: run the "
        "command again"
    )


def differences(
    asked: ProvisionClusterRequest, table: PartitionTable, logs: ProviderConfiguration
) -> list[str]:
    """Describe each setting in which the existing cluster differs from the provisioning request."""
    values = {
        "num_partitions": (len(table.partitions), asked.num_partitions),
        "partition_replication": (
            str(table.replication or EVERYWHERE),
            asked.partition_replication.replication_property,
        ),
        "log_provider": (logs.kind.value, asked.log_provider),
        "log_replication": (str(logs.replication), asked.log_replication.replication_property),
        "target_nodeset_size": (logs.target_nodeset_size, asked.target_nodeset_size),
    }
    given = {field.name for field, _ in asked.ListFields()}
    return [
        f"{name.replace('_', '-')} {has} instead of {wanted}"
        for name, (has, wanted) in values.items()
        if name in given and has != wanted
    ]


def provision_report(outcome: Outcome, preview: ProvisionClusterResponse | None) -> Report:
    """Report the outcome of provisioning, with the configuration unless the cluster existed."""
    document: dict[str, Json] = {"outcome": outcome, "configuration": None, "features": []}
    if preview is None or outcome == "already-provisioned":
        return Report(document, (_OUTCOME_TEXT[outcome],))
    document["configuration"] = configuration_document(preview.cluster_configuration)
    document["features"] = feature_names(preview)
    lines = preview_lines(preview) if outcome == "dry-run" else ()
    return Report(document, (*lines, _OUTCOME_TEXT[outcome]))


def preview_lines(preview: ProvisionClusterResponse) -> tuple[str, ...]:
    """The lines that show a dry run's configuration, and the features that it would enable."""
    features = feature_names(preview)
    named = ("", "Features to enable:", *(f"  - {name}" for name in features)) if features else ()
    return (*configuration_lines(preview.cluster_configuration), *named, "")


def feature_names(preview: ProvisionClusterResponse) -> list[str]:
    """The enabled features, spelled as on the command line."""
    return [
        ClusterFeature.Name(feature).lower().replace("_", "-")
        for feature in preview.enabled_features
    ]


def real_request(
    asked: ProvisionClusterRequest, preview: ProvisionClusterResponse
) -> ProvisionClusterRequest:
    """The provisioning request for exactly the values that the dry run has shown."""
    configuration = preview.cluster_configuration
    provider = configuration.bifrost_provider
    replicated = provider.provider == "replicated"
    partitions = partition_replication(configuration)
    return ProvisionClusterRequest(
        dry_run=False,
        num_partitions=configuration.num_partitions,
        partition_replication=_message(partitions),
        log_provider=provider.provider,
        log_replication=_message(log_replication(configuration)) if replicated else None,
        target_nodeset_size=provider.target_nodeset_size if replicated else None,
        disabled_features=asked.disabled_features,
    )


async def _dry_run(
    session: Session, request: ProvisionClusterRequest
) -> tuple[NodeClient, ProvisionClusterResponse] | None:
    """Send the dry-run request to the first reachable node. Returns that node and its answer.

    None if the node already belongs to a cluster.
    """
    await session.cluster.first_answers(lambda _: True)
    failures: list[CallFailed] = []
    for address in session.cluster.addresses:
        node_client = session.cluster.node_client(address)
        try:
            ident = await session.cluster.call(node_client, NodeCtlSvc.GetIdent, Empty())
            if ident.nodes_config_version:
                return None
            return node_client, await session.cluster.call(
                node_client, NodeCtlSvc.ProvisionCluster, request
            )
        except CallFailed as failure:
            if failure.status == "ALREADY_EXISTS":
                return None
            failures.append(failure)
            if not failure.unreachable:
                break
    raise CtlError(failures_text("the cluster was not provisioned", failures))


async def _for_real(
    session: Session,
    node_client: NodeClient,
    asked: ProvisionClusterRequest,
    preview: ProvisionClusterResponse,
) -> Outcome:
    try:
        await session.cluster.call(
            node_client, NodeCtlSvc.ProvisionCluster, real_request(asked, preview)
        )
    except CallFailed as failure:
        if failure.status == "ALREADY_EXISTS":
            return "already-provisioned"
        if failure.unreachable:
            raise CtlError(
                f"{failure}; it may have been provisioned all the same: see `restatectl status`"
            ) from None
        raise CtlError(f"the cluster was not provisioned: {failure}") from None
    return "provisioned"


def _replication(option: str, text: str | None) -> ReplicationMessage | None:
    parsed = parse_replication(f"invalid value for {option}", text)
    return None if parsed is None else _message(str(parsed))


def _message(text: str | None) -> ReplicationMessage | None:
    return None if text is None else ReplicationMessage(replication_property=text)


def _provider(text: str | None) -> str | None:
    if text not in (None, "replicated", "local"):
        raise UsageError(f"invalid value for --log-provider: {text!r}; use replicated or local")
    return text


def _feature(name: str) -> ClusterFeature:
    feature = _FEATURES.get(name)
    if feature is None:
        raise UsageError(
            f"invalid value for --disable-feature: {name!r}; use one of {', '.join(_FEATURES)}"
        )
    return feature
