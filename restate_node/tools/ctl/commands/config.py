"""`restatectl config`: reads and changes the configuration of the cluster.

    get ─▶ replace values ─▶ show the difference ─▶ plan ─▶ question ─▶ set

The plan comes from the cluster: where each log and partition will be, or why that is impossible. A
cluster of Restate's own servers has no plans; the command then shows only the difference.
`edits.configuration_write` makes sure that the write overwrites only values that were shown.
"""

from __future__ import annotations

from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import (
    DryRun,
    LogProvider,
    LogReplication,
    NodesetSize,
    PartitionCount,
    PartitionReplication,
    Replication,
)
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.edits.configuration import (
    PROVIDERS,
    ConfigurationPatch,
    difference,
    edited,
    parse_replication,
)
from restate_node.tools.ctl.edits.configuration_write import write_configuration
from restate_node.tools.ctl.errors import CtlError, UsageError
from restate_node.tools.ctl.output.configuration_rows import (
    configuration_document,
    configuration_lines,
)
from restate_node.tools.ctl.output.plan_rows import LOG_PLANS, PARTITION_PLANS, plan_blocks
from restate_node.tools.ctl.output.render import Block, Json, Report
from restate_node.types.nodes import Role
from restate_node.wire.pb.cluster_pb2 import ClusterConfiguration
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import (
    PlanConfigurationRequest,
    PlanConfigurationResponse,
    SetConfigurationRequest,
)

app = noun("The configuration of the cluster: partitions, replication, log provider.")


@command(app, "get")
async def get_configuration(session: Session) -> Report:
    """Show the number and replication of partitions, and the provider and replication of logs.

    Partition replication * means on every node with the worker role; nodeset size 0 means as the
    replication needs.

    Example:
      restatectl config get

    JSON:
      {"num_partitions", "partition_replication", "provider", "log_replication",
       "target_nodeset_size"}; partition_replication null means every node with the worker role
    """
    return configuration_report(await session.cluster.configuration())


@command(app, "set")
async def set_configuration(
    session: Session,
    replication: Replication = None,
    log_replication: LogReplication = None,
    partition_replication: PartitionReplication = None,
    log_provider: LogProvider = None,
    log_default_nodeset_size: NodesetSize = None,
    num_partitions: PartitionCount = None,
    dry_run: DryRun = False,
    force: Annotated[
        bool, typer.Option("--force", help="Set it even if the cluster has too few nodes for it.")
    ] = False,
) -> Report:
    """Change the configuration, after showing the difference and asking for confirmation.

    The cluster then moves logs and partitions as needed. Without --force, the command refuses a
    replication that the living nodes cannot satisfy, because logs would stop. If they have stopped,
    a lower log replication lets them continue.

    Examples:
      restatectl config set --log-replication 2 --partition-replication 2
      restatectl config set --replication 3 --dry-run

    JSON:
      {"outcome", "configuration", "plan": {"refusal", "logs": [{"id", "now", "then", "why"}],
       "partitions": […]}}; outcome is changed, unchanged or dry-run; plan is null if the cluster
       has no plans; then is null if a log or partition does not move
    """
    if replication is not None and (log_replication or partition_replication):
        raise UsageError("--replication sets both: leave out --log- and --partition-replication")
    if log_provider is not None and log_provider not in PROVIDERS:
        raise UsageError(f"--log-provider: use {' or '.join(PROVIDERS)}, not '{log_provider}'")
    both = parse_replication("--replication", replication)
    wanted = ConfigurationPatch(
        num_partitions=num_partitions,
        partition_replication=parse_replication("--partition-replication", partition_replication)
        or both,
        log_replication=parse_replication("--log-replication", log_replication) or both,
        log_provider=log_provider,
        nodeset_size=log_default_nodeset_size,
    )
    if wanted.is_nothing:
        raise UsageError("say what to change: see `restatectl config set --help`")
    return await _change(session, wanted, dry_run=dry_run, force=force)


async def _change(
    session: Session, wanted: ConfigurationPatch, *, dry_run: bool, force: bool
) -> Report:
    before = await session.cluster.configuration()
    after = edited(before, wanted)
    lines = difference(before, after)
    if not lines:
        if not dry_run and (wanted.log_replication or wanted.partition_replication):
            # The cluster raises a replication only as long as nobody has chosen it.
            choice = SetConfigurationRequest(configuration=after, expected=before)
            await session.cluster.try_if_supported(OperatorSvc.SetConfiguration, choice, Role.ADMIN)
        text = "Nothing to change: the configuration is so already."
        return outcome_report("unchanged", after, None, (*configuration_lines(after), "", text))
    request = PlanConfigurationRequest(configuration=after)
    plan = await session.cluster.try_if_supported(
        OperatorSvc.PlanConfiguration, request, Role.ADMIN
    )
    if force and plan is not None and plan.forcible:
        lines = (*lines, "", f"Warning: {plan.refusal}")
    if dry_run:
        blocks = (*lines, *_plan_blocks(plan), "", "Dry run: nothing was changed.")
        return outcome_report("dry-run", after, plan, blocks, force=force)
    session.show(*lines, "", "")
    refuse(plan, force=force)
    session.require("Apply changes?")
    after = await write_configuration(
        session.cluster, before, wanted, force=force, has_plans=plan is not None
    )
    return outcome_report("changed", after, plan, ("✅ Configuration updated successfully",))


def configuration_report(configuration: ClusterConfiguration) -> Report:
    """The report of `config get`."""
    return Report(configuration_document(configuration), configuration_lines(configuration))


def outcome_report(
    outcome: str,
    configuration: ClusterConfiguration,
    plan: PlanConfigurationResponse | None,
    blocks: tuple[Block, ...],
    *,
    force: bool = False,
) -> Report:
    """The report of `config set`. A dry run fails if the change would be refused."""
    document: Json = {
        "outcome": outcome,
        "configuration": configuration_document(configuration),
        "plan": None if plan is None else _plan_document(plan),
    }
    refusal = _refusal(plan, force=force) if outcome == "dry-run" else None
    return Report(document, blocks, () if refusal is None else (refusal,))


def refuse(plan: PlanConfigurationResponse | None, *, force: bool) -> None:
    """Raise CtlError if the cluster would refuse the change."""
    if (refusal := _refusal(plan, force=force)) is not None:
        raise CtlError(f"{refusal}. Nothing was changed")


def _refusal(plan: PlanConfigurationResponse | None, *, force: bool) -> str | None:
    if plan is None or not plan.HasField("refusal") or (plan.forcible and force):
        return None
    return f"{plan.refusal}{'; --force sets it all the same' if plan.forcible else ''}"


def _plan_document(plan: PlanConfigurationResponse) -> Json:
    return {
        "refusal": plan.refusal if plan.HasField("refusal") else None,
        "logs": LOG_PLANS.documents(plan.logs),
        "partitions": PARTITION_PLANS.documents(plan.partitions),
    }


def _plan_blocks(plan: PlanConfigurationResponse | None) -> tuple[Block, ...]:
    if plan is None:
        return ("", "The nodes of this cluster make no plans.")
    logs = plan_blocks("log", LOG_PLANS, plan.logs)
    return (*logs, *plan_blocks("partition", PARTITION_PLANS, plan.partitions))
