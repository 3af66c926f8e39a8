"""Keeps the imports working that programs wrote for earlier releases.

`MOVED` has the modules with a new path, `SPLIT` those from which names have moved, and `RENAMED`
those with new names. One finder serves all three, so no other module knows its past.
`restate_node/__init__.py` installs it.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from operator import attrgetter
from types import ModuleType
from typing import Any, Final, cast

PACKAGE: Final = "restate_node."
MOVED: Final = {
    "cluster.places": "cluster.address_round",
    "ctl.address": "ctl.client.address",
    "ctl.chain_rows": "ctl.output.chain_rows",
    "ctl.columns": "ctl.output.columns",
    "ctl.commands.log_changes": "ctl.commands.logs.changes",
    "ctl.commands.log_template": "ctl.commands.logs.changes",
    "ctl.commands.loglet_repair": "ctl.commands.replicated_loglet.repair",
    "ctl.commands.metadata_recovery": "ctl.commands.metadata_server.recovery",
    "ctl.commands.node_retirement": "ctl.commands.nodes.retirement",
    "ctl.commands.partition_integrity": "ctl.commands.partitions.integrity",
    "ctl.commands.partition_leadership": "ctl.commands.partitions.leadership",
    "ctl.commands.partition_placement": "ctl.commands.partitions.placement",
    "ctl.commands.partition_policies": "ctl.commands.partitions",
    "ctl.commands.partition_template": "ctl.commands.partitions",
    "ctl.configuration_edit": "ctl.edits.configuration",
    "ctl.configuration_rows": "ctl.output.configuration_rows",
    "ctl.connection": "ctl.client.connection",
    "ctl.epoch_edits": "ctl.edits.epochs",
    "ctl.generated_metadata": "ctl.commands.logs.changes",
    "ctl.header_secrets": "ctl.output.header_secrets",
    "ctl.json_patch": "ctl.edits.json_patch",
    "ctl.link": "ctl.client.link",
    "ctl.loglet_rows": "ctl.output.loglet_rows",
    "ctl.metadata_store": "ctl.edits.metadata_store",
    "ctl.node_states": "ctl.edits.node_states",
    "ctl.plan_rows": "ctl.output.plan_rows",
    "ctl.progress": "ctl.output.progress",
    "ctl.progress_bar": "ctl.output.progress",
    "ctl.render": "ctl.output.render",
    "ctl.shown_certificate": "ctl.client.shown_certificate",
    "ctl.snapshot_checks": "ctl.commands.snapshots",
    "ctl.snapshot_rows": "ctl.output.snapshot_rows",
    "ctl.sql_rows": "ctl.output.sql_rows",
    "ctl.times": "ctl.output.times",
    "node.config_errors": "node.config.errors",
    "node.config_files": "node.config.files",
    "node.config_flags": "node.config.flags",
    "node.config_keys": "node.config.keys",
    "node.config_resolution": "node.config.resolution",
    "node.config_sources": "node.config.sources",
    "node.config_text": "node.config.text",
    "node.config_values": "node.config.values",
    "node.edges": "node.serving.edges",
    "node.hash_child": "node.job_child",
    "node.http_ports": "node.serving.http_ports",
    "node.ingress": "node.serving",
    "node.ingress.server": "node.serving.ingress_api",
    "node.metrics": "node.serving.metrics",
    "node.node_ctl": "node.serving.node_ctl",
    "node.node_rows": "node.serving.node_rows",
    "node.port_security": "node.serving.port_security",
    "protocol.append_wave": "protocol.log.append_wave",
    "protocol.chain": "protocol.log.chain",
    "protocol.cluster_view": "protocol.controller.cluster_view",
    "protocol.durability": "protocol.log.durability",
    "protocol.founding": "protocol.controller.founding",
    "protocol.gossip_effects": "protocol.gossip.effects",
    "protocol.gossip_leaders": "protocol.gossip.leaders",
    "protocol.gossip_peer": "protocol.gossip.peer",
    "protocol.gossip_time": "protocol.gossip.time",
    "protocol.leaders": "protocol.controller.leaders",
    "protocol.log_placement": "protocol.log.placement",
    "protocol.log_reasons": "protocol.log.reasons",
    "protocol.loglet_runs": "protocol.log.loglet_runs",
    "protocol.loglet_store": "protocol.log.loglet_store",
    "protocol.nodesets": "protocol.log.nodesets",
    "protocol.partition.commands.news": "protocol.partition.commands.notifications",
    "protocol.placement": "protocol.controller.placement",
    "protocol.quorum": "protocol.log.quorum",
    "protocol.read_cursor": "protocol.log.read_cursor",
    "protocol.repair": "protocol.log.repair",
    "protocol.replica_sets": "protocol.controller.replica_sets",
    "protocol.rule_slips": "protocol.rule_mistakes",
    "protocol.seal": "protocol.log.seal",
    "protocol.sequencer": "protocol.log.sequencer",
    "protocol.server_repair": "protocol.log.server_repair",
    "protocol.spread": "protocol.log.spread",
    "protocol.storage_start": "protocol.log.storage_start",
    "protocol.tail": "protocol.log.tail",
    "roles.admin.cluster_ctrl": "roles.admin.grpc.cluster_ctrl",
    "roles.admin.cluster_state": "roles.admin.controller.cluster_state",
    "roles.admin.cluster_state_message": "roles.admin.grpc.cluster_state_message",
    "roles.admin.configuration_change": "roles.admin.controller.configuration_change",
    "roles.admin.configuration_message": "roles.admin.grpc.configuration_message",
    "roles.admin.epoch_reads": "roles.admin.controller.epochs",
    "roles.admin.epochs": "roles.admin.controller.epochs",
    "roles.admin.instructions": "roles.admin.controller.instructions",
    "roles.admin.invocation_reasons": "roles.admin.grpc.invocation_reasons",
    "roles.admin.liveness": "roles.admin.controller.liveness",
    "roles.admin.operator_service": "roles.admin.grpc.operator_service",
    "roles.admin.plans": "roles.admin.controller.plans",
    "roles.admin.repair_service": "roles.admin.grpc.repair_service",
    "roles.admin.schedule_service": "roles.admin.grpc.schedule_service",
    "roles.admin.snapshot_requests": "roles.admin.controller.snapshot_requests",
    "roles.admin.sql.counted_plan": "roles.admin.sql.planning.counted_plan",
    "roles.admin.sql.plan_shape": "roles.admin.sql.planning.plan_shape",
    "roles.admin.sql.pushdown": "roles.admin.sql.planning.pushdown",
    "roles.admin.sql.read_plan": "roles.admin.sql.planning.read_plan",
    "roles.admin.storage_states": "roles.admin.controller.storage_states",
    "roles.admin.why": "roles.admin.controller.why",
    "roles.admin.worker_states": "roles.admin.controller.worker_states",
    "roles.metadata_server.post": "roles.metadata_server.raft_transport",
    "roles.metadata_server.member": "roles.metadata_server.participant",
    "roles.worker.absences": "roles.worker.leader.unknown_invocations",
    "roles.worker.bootstrap": "roles.worker.replica.bootstrap",
    "roles.worker.buffered_rows": "roles.worker.replica.buffered_rows",
    "roles.worker.control_plane": "roles.worker.snapshots.control_plane",
    "roles.worker.drain_pace": "roles.worker.leader.drain_pace",
    "roles.worker.errors": "roles.worker.replica.errors",
    "roles.worker.failure_columns": "roles.worker.queries.failure_columns",
    "roles.worker.flow_rows": "roles.worker.queries.flow_rows",
    "roles.worker.index_building": "roles.worker.replica.index_building",
    "roles.worker.ingestion": "roles.worker.leader.ingestion",
    "roles.worker.introspection": "roles.worker.queries.introspection",
    "roles.worker.invocation_lists": "roles.worker.queries.invocation_lists",
    "roles.worker.invocation_rows": "roles.worker.queries.invocation_rows",
    "roles.worker.invoker.destination": "cluster.destination",
    "roles.worker.invoker.place": "cluster.destination",
    "roles.worker.large_cells": "roles.worker.queries.large_cells",
    "roles.worker.leader_work": "roles.worker.leader.work",
    "roles.worker.log": "roles.worker.replica.log",
    "roles.worker.log_trimmer": "roles.worker.leader.log_trimmer",
    "roles.worker.observer": "roles.worker.leader.observer",
    "roles.worker.outbox": "roles.worker.leader.outbox",
    "roles.worker.partition_store": "roles.worker.replica.partition_store",
    "roles.worker.processor": "roles.worker.replica.processor",
    "roles.worker.replay": "roles.worker.replica.replay",
    "roles.worker.rule_feed": "roles.worker.leader.rule_feed",
    "roles.worker.schedules": "roles.worker.leader.schedules",
    "roles.worker.snapshot_errors": "roles.worker.snapshots.errors",
    "roles.worker.snapshot_repository": "roles.worker.snapshots.repository",
    "roles.worker.snapshot_transfer": "roles.worker.snapshots.transfer",
    "roles.worker.submissions": "roles.worker.leader.submissions",
    "roles.worker.term": "roles.worker.leader.term",
    "roles.worker.timers": "roles.worker.leader.timers",
    "roles.worker.unknown_invocations": "roles.worker.leader.unknown_invocations",
    "runtime.asgi_extensions": "runtime.asgi",
    "runtime.connection_places": "runtime.connection_slots",
    "runtime.real.asgi": "runtime.asgi",
    "runtime.real.certificates": "runtime.real.sockets.certificates",
    "runtime.real.control_groups": "runtime.real.host.control_groups",
    "runtime.real.control_plane_application": "runtime.real.control_plane.application",
    "runtime.real.control_plane_endpoints": "runtime.real.control_plane.endpoints",
    "runtime.real.control_plane_methods": "runtime.real.control_plane.handlers",
    "runtime.real.control_plane_metrics": "runtime.real.control_plane.metrics",
    "runtime.real.core_limit": "runtime.real.host.core_limit",
    "runtime.real.data_frames": "runtime.real.http.http2_frames",
    "runtime.real.data_plane": "runtime.real.sockets.data_plane",
    "runtime.real.empty_ranges": "runtime.real.rocksdb.empty_ranges",
    "runtime.real.front": "runtime.real.sockets.front",
    "runtime.real.front_address": "runtime.real.sockets.front_address",
    "runtime.real.group_commit": "runtime.real.rocksdb.group_commit",
    "runtime.real.hpack_blocks": "runtime.real.http.hpack_blocks",
    "runtime.real.http1_connection": "runtime.real.http.http1_connection",
    "runtime.real.http1_exchange": "runtime.real.http.http1_exchange",
    "runtime.real.http1_requests": "runtime.real.http.http1_requests",
    "runtime.real.http2_client": "runtime.real.services.http2_client",
    "runtime.real.http2_codes": "runtime.real.http.http2_codes",
    "runtime.real.http_server": "runtime.real.http.server",
    "runtime.real.hypercorn_connection": "runtime.real.http.http2_connection",
    "runtime.real.hypercorn_connections": "runtime.real.http.http2_connection",
    "runtime.real.keep_alive": "runtime.real.sockets.keep_alive",
    "runtime.real.listener": "runtime.real.sockets.listener",
    "runtime.real.memory": "runtime.real.host.memory",
    "runtime.real.memory_limit": "runtime.real.host.memory_limit",
    "runtime.real.objects_file": "runtime.real.objects.file",
    "runtime.real.objects_s3": "runtime.real.objects.s3",
    "runtime.real.open_files": "runtime.real.host.open_files",
    "runtime.real.request_count": "runtime.real.http.request_count",
    "runtime.real.rocksdb_family": "runtime.real.rocksdb.family",
    "runtime.real.rocksdb_metrics": "runtime.real.rocksdb.metrics",
    "runtime.real.rocksdb_options": "runtime.real.rocksdb.options",
    "runtime.real.s3_client": "runtime.real.objects.s3_client",
    "runtime.real.s3_errors": "runtime.real.objects.s3_errors",
    "runtime.real.service_connecting": "runtime.real.services.connecting",
    "runtime.real.service_http1": "runtime.real.services.http1",
    "runtime.real.service_http2": "runtime.real.services.http2",
    "runtime.real.service_identity": "runtime.real.services.identity",
    "runtime.real.service_lambda": "runtime.real.services.functions",
    "runtime.real.service_lambda_clients": "runtime.real.services.function_clients",
    "runtime.real.service_lambda_errors": "runtime.real.services.function_errors",
    "runtime.real.service_pool": "runtime.real.services.pool",
    "runtime.real.service_stream": "runtime.real.services.stream",
    "runtime.real.service_transport": "runtime.real.services.transport",
    "runtime.real.socket_channel": "runtime.real.sockets.socket_channel",
    "runtime.real.synced_mark": "runtime.real.rocksdb.synced_mark",
    "runtime.real.tls": "runtime.real.sockets.tls",
    "runtime.real.unix_http_server": "runtime.real.http.server",
    "runtime.real.unix_socket": "runtime.real.sockets.unix_socket",
    "sim.ambush": "sim.faults.ambush",
    "sim.bucket_watch": "sim.probes.bucket_watch",
    "sim.budget": "sim.faults.budget",
    "sim.history_cluster": "sim.history.cluster",
    "sim.history_flow": "sim.history.flow",
    "sim.history_ingestion": "sim.history.ingestion",
    "sim.history_invocations": "sim.history.invocations",
    "sim.history_schedules": "sim.history.schedules",
    "sim.injection": "sim.faults.injection",
    "sim.nemesis": "sim.faults.nemesis",
    "sim.nemesis_storage": "sim.faults.storage",
    "sim.nemesis_strain": "sim.faults.strain",
    "sim.probes_arrivals": "sim.probes.arrivals",
    "sim.probes_flow": "sim.probes.flow",
    "sim.probes_invocations": "sim.probes.invocations",
    "sim.recorder": "sim.history.recorder",
    "sim.service_trouble": "sim.faults.service_trouble",
    "sim.state_hash": "sim.probes.state_hash",
    "sim.timeline": "sim.history.timeline",
    "types.attempts": "types.execution.attempts",
    "types.fabric": "types.messages.fabric",
    "types.failure_texts": "types.execution.failure_texts",
    "types.forming_messages": "types.messages.forming",
    "types.function_arns": "types.execution.function_arns",
    "types.gossip": "types.messages.gossip",
    "types.grpc_methods": "types.messages.grpc_methods",
    "types.grpc_status": "types.messages.grpc_status",
    "types.ingestion": "types.messages.ingestion",
    "types.invocation_messages": "types.messages.invocations",
    "types.invocations": "types.execution.invocations",
    "types.journal": "types.execution.journal",
    "types.journal_commands": "types.execution.journal_commands",
    "types.large_values": "types.execution.large_values",
    "types.log_messages": "types.messages.log",
    "types.logs": "types.log.chains",
    "types.metadata_messages": "types.messages.metadata",
    "types.node_row_messages": "types.messages.node_rows",
    "types.offsets": "types.log.offsets",
    "types.option_choices": "types.options.choices",
    "types.option_rules": "types.options.validation",
    "types.process_messages": "types.messages.processes",
    "types.processor_messages": "types.messages.processors",
    "types.records": "types.log.records",
    "types.replication": "types.log.replication",
    "types.retry_options": "types.options.retry",
    "types.rules": "types.execution.rules",
    "types.schedule_documents": "types.execution.schedule_documents",
    "types.schedules": "types.execution.schedules",
    "types.schema": "types.execution.schema",
    "types.scopes": "types.execution.scopes",
    "types.settings": "types.options.settings",
    "types.storage_marker": "types.log.storage_marker",
    "types.storage_rules": "types.log.storage_rules",
    "types.targets": "types.execution.targets",
    "types.tls_options": "types.options.tls",
    "types.trace_context": "types.execution.trace_context",
    "types.tracing_options": "types.options.tracing",
}
SPLIT: Final = {
    "ctl.commands.logs": "ctl.commands.logs",
    "ctl.commands.metadata_server": "ctl.commands.metadata_server",
    "ctl.commands.nodes": "ctl.commands.nodes",
    "ctl.commands.partitions": "ctl.commands.partitions",
    "ctl.commands.replicated_loglet": "ctl.commands.replicated_loglet",
    "node.serving.edges": "node.serving",
    "node.serving.metrics": "node.process_setup",
    "roles.admin.controller": "roles.admin.controller",
    "roles.worker.leader": "roles.worker.leader",
    "roles.worker.snapshots": "roles.worker.snapshots",
    "roles.worker.snapshots.taking": "roles.worker.snapshots.exports",
    "runtime.real.rocksdb": "runtime.real.rocksdb",
    "sim.history": "sim.history",
    "sim.probes": "sim.probes",
    "types.options": "types.options",
}
"""Where the names are now: in this module, or in the modules within this package."""
RENAMED: Final = {
    "bifrost.replicated.loglet_nodes": "LogletNodes.members=effective",
    "cluster.fact_collection": "ask_members=ask_nodes",
    "cluster.metadata_cache": "MetadataCache.is_member_address=is_node_address",
    "ctl.commands.metadata_server.voters": "membership_report=voters_report",
    "ctl.commands.nodes.configuration": "MEMBERS=NODES Member=NodeRow",
    "ctl.output.snapshot_rows": "Verdict=Verified",
    "fabric.directory": "Directory.is_member_address=is_node_address",
    "ingest.series": "Verdict=Relation",
    "node.boot": "become_member=enter_cluster",
    "node.local_cluster": "Member=LocalNode members=local_nodes Child.member=node",
    "node.marker": "MarkerOfMember=MarkerOfNode",
    "protocol.diagnosis.redundancy": "members_without_vote=voters_without_vote",
    "protocol.diagnosis.situation": "Situation.members=nodes",
    "protocol.gossip.detector": "FailureDetector.members_changed=nodes_changed",
    "protocol.gossip.peer": "PeerRecord.member_changed=node_changed",
    "protocol.log.quorum": "NodesetChecker.members=effective",
    "protocol.partition.invocation_groups": (
        "Member=Indexed member_keys=index_keys members=in_order Group.with_member=with_invocation "
        "Group.without_member=without_invocation"
    ),
    "protocol.raft.core": "RaftCore.members=voters RaftCore.propose_members=propose_voters",
    "protocol.raft.leader": "Leader.propose_members=propose_voters",
    "protocol.raft.log": (
        "RaftLog.members=voters RaftLog.members_at=voters_at RaftLog.members_index=voters_index"
    ),
    "protocol.raft.ready": (
        "AddMember=AddVoter MembershipChange=VoterChange RemoveMember=RemoveVoter "
        "RaftStatus.members=voters"
    ),
    "protocol.raft.recovery": (
        "members_after=voters_after stored_members=stored_voters GroupRecovery.members=voters"
    ),
    "protocol.rule_mistakes": "slip_in=mistake_in",
    "protocol.schedules.timetable": "Step=NextMoments",
    "roles.metadata_server.keeper": "MembershipKeeper=VoteKeeper",
    "roles.metadata_server.participant": "Member=Participant",
    "roles.metadata_server.replica": (
        "Replica.change_members=change_voters Replica.is_member=is_voter Replica.members=voters"
    ),
    "roles.worker.queries.invocation_lists": (
        "MEMBERS_AT_ONCE=INVOCATIONS_AT_ONCE MEMBERS_MAX=INVOCATIONS_MAX"
    ),
    "runtime.simulated.links": "Links.mend=uncut",
    "runtime.simulated.network": "SimNetwork.mend=uncut",
    "sim.diagnosis.trial": "Outcome=TrialResult",
    "sim.history.events": "Progress=ReplicaProgress",
    "sim.linearizability": "Outcome=StateAfter",
    "types.diagnosis.facts": "Progress=ReplicaPosition",
    "types.messages.forming": "Standing.MEMBER=JOINED",
    "types.messages.metadata": (
        "MembershipReply=ChangeReply MembershipVerdict=ChangeVerdict "
        "NOT_MEMBER_TEXT=NOT_VOTER_TEXT NotMember=NotVoter "
        "ChangeVerdict.ALREADY_MEMBER=ALREADY_VOTER ChangeVerdict.NOT_A_MEMBER=NOT_A_VOTER "
        "MetadataServerStatus.members=voters MetadataServerStatus.members_version=voters_version"
    ),
    "types.nodes": (
        "NodesConfiguration.members=all_nodes NodesConfiguration.members_by_host=nodes_by_host"
    ),
    "types.raft": (
        "Members=Voters decode_members=decode_voters encode_members=encode_voters "
        "Voters.with_member=with_voter Voters.without_member=without_voter"
    ),
}
"""For each module, `former=current` or `Class.former=current`."""


def current_path(module: str) -> str:
    """The name that a module has today. Loggers have the names of their modules."""
    former = module.removeprefix(PACKAGE)
    return PACKAGE + MOVED[former] if former != module and former in MOVED else module


class FormerPaths:
    """A finder and a loader, but without their base classes, which every start of a command would
    have to import.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if current_path(fullname) != fullname:
            return ModuleSpec(fullname, cast(Any, self))
        path_within = fullname.removeprefix(PACKAGE)
        if path_within == fullname or not (path_within in SPLIT or path_within in RENAMED):
            return None
        if (spec := PathFinder.find_spec(fullname, path)) is not None:
            spec.loader = cast(Any, _WithFormerNames(spec.loader))
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        """An ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace a moved module by the one at its new path."""
        sys.modules[module.__name__] = import_module(current_path(module.__name__))


class _WithFormerNames:
    """Python's own loader of a module, which also adds the former names."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        path = module.__name__.removeprefix(PACKAGE)
        if path in SPLIT:
            vars(module)["__getattr__"] = partial(_moved_name, module.__name__)
        for pair in RENAMED.get(path, "").split():
            former, current = pair.split("=")
            within, _, former = former.rpartition(".")
            owner = getattr(module, within) if within else module
            setattr(owner, former, getattr(owner, current, property(attrgetter(current))))


def _moved_name(former: str, name: str) -> Any:
    from pkgutil import iter_modules

    if not name.startswith("_"):
        home = import_module(PACKAGE + SPLIT[former.removeprefix(PACKAGE)])
        inner = [found.name for found in iter_modules(getattr(home, "__path__", []))]
        if home.__name__ != former or name not in inner:  # Python itself imports such a module.
            for path in [f"{home.__name__}.{each}" for each in inner] or [home.__name__]:
                if name in vars(module := import_module(path)):
                    return getattr(module, name)
    raise AttributeError(f"module {former!r} has no attribute {name!r}")
