"""The steps of one import, in their order. Until the hold, none changes anything.

    check both sides ─▶ plan ─▶ hold ─▶ registry ─▶ commands ─▶ digests ─▶ replay check

The metadata object `ImportProgress` ties the import to one hold and to one content of the source.
Drives `protocol.importing.admission`.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec

from restate_node.protocol.cluster_format import cluster_format
from restate_node.protocol.importing.admission import (
    START_OVER,
    ImportProgress,
    release_objection,
    target_objection,
)
from restate_node.protocol.importing.digests import INVOCATIONS, PROMISES, STATE
from restate_node.protocol.importing.outboxes import delivered_until_ms
from restate_node.protocol.importing.refusals import Cause, Refusals
from restate_node.protocol.importing.registry import DeploymentView, SourceRegistry
from restate_node.protocol.importing.translation import Translator
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.command import Session
from restate_node.tools.ctl.commands.deployments import all_pages
from restate_node.tools.ctl.edits.compare_and_swap import (
    IMPORT,
    NODES,
    edit,
    provisioned,
    read,
    read_blob,
)
from restate_node.tools.ctl.edits.holds import set_hold
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.importing import deployments
from restate_node.tools.ctl.importing.dry_run_file import DryRunFile
from restate_node.tools.ctl.importing.plan import Planner
from restate_node.tools.ctl.importing.source import (
    Endpoint,
    SourcePartitions,
    Version,
    read_partitions,
    read_registry,
    read_subscriptions,
)
from restate_node.tools.ctl.importing.spool import Spool
from restate_node.tools.ctl.importing.target import read_digests, send_commands
from restate_node.types.data_format import Feature, Format
from restate_node.types.execution.replay_models import CheckDeployment, CheckPage, CheckReport
from restate_node.types.messages.imports import REPLAYS_ROUTE, Digests
from restate_node.wire import journal_codec
from restate_node.wire.metadata_keys import RULE_BOOK_KEY

_MARK = "SELECT count(*), sum(journal_size), max(modified_at) FROM sys_invocation_status"
_LAST_ARRIVAL = (
    "SELECT now(), max(created_at) FROM sys_invocation_status WHERE invoked_by = 'service'"
)
_STILL_ARRIVING = (
    "Calls between handlers still arrive, so the outboxes may have more. Before you freeze the old "
    "server, repeat the dry run until it ends without this note"
)
_PINNED = (
    "SELECT DISTINCT pinned_deployment_id FROM sys_invocation_status WHERE status <> 'completed'"
)
_COUNTED = {
    STATE: "state",
    PROMISES: "sys_promise WHERE completed",
    INVOCATIONS: "sys_invocation_status",
}


@dataclass(frozen=True, slots=True)
class OldServer:
    """The ways to the old server. `ingress` gets the port that the server advertises."""

    admin: Endpoint
    nodes: ClusterClient
    ingress: Callable[[int], Endpoint]
    dry_run_file: Path


@dataclass(frozen=True, slots=True)
class Plan:
    """What an import would copy. The commands are in the spool."""

    version: str
    partitions: SourcePartitions
    registry: SourceRegistry
    deployments: list[DeploymentView]
    rules: list[dict[str, Any]]
    statuses: Counter[str]
    digests: Digests
    refusals: Refusals
    notes: list[str]
    mark: object

    @property
    def content(self) -> str:
        """A hash that tells this content of the source from any other."""
        facts = self.digests, self.registry.summary(), self.rules
        return hashlib.sha256(msgspec.msgpack.encode(facts)).hexdigest()


async def check_target(cluster: ClusterClient) -> None:
    """Raise CtlError unless this cluster is empty, or has an import that may continue."""
    nodes = provisioned(await read(cluster, NODES))
    if cluster_format(nodes) == Format.FIRST:
        raise CtlError("--addresses names Restate's server: give it the new cluster's address")
    if cluster_format(nodes) < Feature.IMPORTS.since:
        raise CtlError("an import needs release 0.16.0 on all nodes: upgrade the others")
    progress = await read(cluster, IMPORT)
    if reason := target_objection(progress, nodes.held_since_ms, None):
        raise CtlError(reason)
    if progress is None:
        await _require_empty(cluster)


async def check_source(old: OldServer) -> tuple[Version, SourcePartitions]:
    """The old server's release and partitions. Raises CtlError if it cannot be imported."""
    version = old.admin.get("/version", Version)
    if version.restate_node_version is not None:
        raise CtlError(
            "--from is a node of restate-node: name the admin API of Restate's server. To move "
            "between clusters of restate-node, restore a backup"
        )
    if reason := release_objection(version.version):
        raise CtlError(reason)
    partitions = await read_partitions(old.nodes)
    if cluster_format(await old.nodes.nodes_configuration()) != Format.FIRST:
        raise CtlError(
            f"{old.nodes.addresses[0]} is a node of restate-node: name a node of Restate's server "
            "with --from-node"
        )
    return version, partitions


async def make_plan(
    cluster: ClusterClient, old: OldServer, spool: Spool, version: Version, before: SourcePartitions
) -> Plan:
    """Read the old server. If that works, also save what it will not tell once it is stopped."""
    admin, is_stopped = old.admin, before.why_not_stopped is None
    mark, registry = admin.rows(_MARK), read_registry(admin)
    fingerprint = str((await old.nodes.nodes_configuration()).cluster_fingerprint)
    saved = DryRunFile(old.dry_run_file, fingerprint, may_create=before.is_working)
    notes: list[str] = []
    try:
        translator = Translator(journal_codec, registry, before.unique_seeds)
        planner = Planner(admin, spool, saved, translator, is_stopped=is_stopped)
        await planner.read()
        if before.is_working:
            port = urlsplit(version.ingress_endpoint or "").port or 8080
            await planner.save_results(old.ingress(port))
            [(now_ns, arrived_ms)] = admin.rows(_LAST_ARRIVAL)
            if (until_ms := delivered_until_ms(now_ns // 1_000_000, arrived_ms)) is None:
                notes.append(_STILL_ARRIVING)
            elif (await read_partitions(old.nodes)).is_working:
                saved.save_delivery(until_ms)
        await planner.translate()
    finally:
        saved.close()
    refusals = planner.refusals
    for subscription in read_subscriptions(admin):
        refusals.add(Cause.SUBSCRIPTION, subscription)
    pinned = [one for (one,) in admin.rows(_PINNED)]
    usable, of_deployments = await deployments.rehearse(cluster, registry, pinned, refusals)
    notes += of_deployments
    if is_stopped and refusals.counts and not old.dry_run_file.exists():
        notes.append(
            f"{old.dry_run_file} does not exist. If a dry run has written it elsewhere, name it "
            "with --dry-run-file before you unfreeze the old server"
        )
    rules = deployments.read_rules(admin, refusals)
    found = planner.statuses, planner.tally.digests, refusals, notes
    plan = Plan(version.version, before, registry, usable, rules, *found, mark)
    if is_stopped:
        await _require_unchanged(old, plan, "Stop it, and run this command again")
    if is_stopped and not refusals.counts:
        _require_all_rows(admin, plan.digests)
    return plan


async def carry_out(session: Session, old: OldServer, spool: Spool, plan: Plan) -> Digests:
    """Import under a hold, and return the digests of this cluster. Raises CtlError."""
    cluster = session.cluster
    progress = await _begin(session, plan)
    if (ids := progress.deployments) is None:
        ids = await deployments.copy_registry(
            cluster, plan.deployments, plan.registry.services, plan.rules
        )
        progress = await _advance(cluster, progress, deployments=ids)
    if not progress.is_proven:
        await send_commands(cluster, spool, progress.held_since_ms, ids)
        if {*await deployments.registered_ids(cluster)} != {*ids.values()}:
            raise CtlError(f"this cluster's deployments were changed meanwhile. {START_OVER}")
    digests = await read_digests(cluster)
    await _require_unchanged(old, plan, START_OVER)
    if digests == plan.digests and not progress.is_proven:
        await _advance(cluster, progress, is_proven=True)
    return digests


async def check_replays(session: Session) -> CheckPage:
    """Replay each open journal against the deployment to which it is pinned. No step runs."""
    report = CheckReport()
    for deployment in await deployments.registered_ids(session.cluster):
        wanted = CheckDeployment(deployment=deployment, source=deployment)
        report.add(await all_pages(session, f"POST {REPLAYS_ROUTE}", wanted, "Replaying"))
    return report.page()


async def _begin(session: Session, plan: Plan) -> ImportProgress:
    cluster = session.cluster
    if await read(cluster, IMPORT) is None:
        await _require_empty(cluster)
        await set_hold(session, is_held=True)
        if await read(cluster, IMPORT) is None:
            await _require_empty(cluster)  # A handler may have run until the hold.
    if (held_since_ms := provisioned(await read(cluster, NODES)).held_since_ms) is None:
        raise CtlError("this cluster was released meanwhile")
    first = ImportProgress(1, held_since_ms, plan.content)
    await edit(cluster, IMPORT, lambda present: None if present else first)
    progress = await read(cluster, IMPORT) or first
    if reason := target_objection(progress, held_since_ms, plan.content):
        raise CtlError(reason)
    return progress


async def _advance(cluster: ClusterClient, known: ImportProgress, **facts: Any) -> ImportProgress:
    following = msgspec.structs.replace(known, version=known.version + 1, **facts)

    def change(present: ImportProgress | None) -> ImportProgress | None:
        if present not in (known, following):
            raise CtlError("another import runs beside this one: run this command again after it")
        return following if present == known else None

    await edit(cluster, IMPORT, change)
    return following


async def _require_empty(cluster: ClusterClient) -> None:
    digests = await read_digests(cluster, until_any=True)
    found = [kind for kind, (count, _) in digests.items() if count]
    found += ["deployments"] if await deployments.registered_ids(cluster) else []
    found += ["rules"] if await read_blob(cluster, RULE_BOOK_KEY) else []
    if found:
        raise CtlError(
            f"this cluster already has {', '.join(found)}: import into new nodes with empty data "
            "directories, and register nothing there"
        )


def _require_all_rows(admin: Endpoint, digests: Digests) -> None:
    """Compare with the old server's own counts, so that the proof does not rest on one reading."""
    for kind, rows in _COUNTED.items():
        [(count,)] = admin.rows(f"SELECT count(*) FROM {rows}")
        if count != digests[kind][0]:
            raise CtlError(f"the old server counts {count} {kind}, but has sent {digests[kind][0]}")


async def _require_unchanged(old: OldServer, plan: Plan, remedy: str) -> None:
    is_same = await read_partitions(old.nodes) == plan.partitions
    if not is_same or old.admin.rows(_MARK) != plan.mark:
        raise CtlError(f"the old server has worked while it was read. {remedy}")
