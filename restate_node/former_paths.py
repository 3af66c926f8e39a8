"""Modules of release 0.1.0 that have moved: programs that import them by their former paths work.

`restate_node/__init__.py` puts the finder behind Python's own, which look first.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, cast

PACKAGE: Final = "restate_node."
MOVED: Final = {
    "ctl.commands.log_template": "ctl.commands.log_changes",
    "ctl.commands.partition_template": "ctl.commands.partitions",
    "ctl.generated_metadata": "ctl.commands.log_changes",
    "ctl.progress_bar": "ctl.progress",
    "ctl.snapshot_checks": "ctl.commands.snapshots",
    "node.config_errors": "node.config.errors",
    "node.config_files": "node.config.files",
    "node.config_flags": "node.config.flags",
    "node.config_keys": "node.config.keys",
    "node.config_resolution": "node.config.resolution",
    "node.config_sources": "node.config.sources",
    "node.config_text": "node.config.text",
    "node.config_values": "node.config.values",
    "protocol.append_wave": "protocol.log.append_wave",
    "protocol.chain": "protocol.log.chain",
    "protocol.durability": "protocol.log.durability",
    "protocol.gossip_effects": "protocol.gossip.effects",
    "protocol.gossip_leaders": "protocol.gossip.leaders",
    "protocol.gossip_peer": "protocol.gossip.peer",
    "protocol.gossip_time": "protocol.gossip.time",
    "protocol.log_placement": "protocol.log.placement",
    "protocol.log_reasons": "protocol.log.reasons",
    "protocol.loglet_runs": "protocol.log.loglet_runs",
    "protocol.loglet_store": "protocol.log.loglet_store",
    "protocol.nodesets": "protocol.log.nodesets",
    "protocol.partition.commands.news": "protocol.partition.commands.notifications",
    "protocol.quorum": "protocol.log.quorum",
    "protocol.read_cursor": "protocol.log.read_cursor",
    "protocol.repair": "protocol.log.repair",
    "protocol.seal": "protocol.log.seal",
    "protocol.sequencer": "protocol.log.sequencer",
    "protocol.server_repair": "protocol.log.server_repair",
    "protocol.spread": "protocol.log.spread",
    "protocol.storage_start": "protocol.log.storage_start",
    "protocol.tail": "protocol.log.tail",
    "roles.admin.epoch_reads": "roles.admin.epochs",
    "roles.metadata_server.post": "roles.metadata_server.raft_transport",
    "roles.worker.absences": "roles.worker.unknown_invocations",
    "runtime.real.control_plane_application": "runtime.real.control_plane.application",
    "runtime.real.control_plane_endpoints": "runtime.real.control_plane.endpoints",
    "runtime.real.control_plane_methods": "runtime.real.control_plane.handlers",
    "runtime.real.control_plane_metrics": "runtime.real.control_plane.metrics",
    "runtime.real.http2_client": "runtime.real.services.http2_client",
    "runtime.real.objects_file": "runtime.real.objects.file",
    "runtime.real.objects_s3": "runtime.real.objects.s3",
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
}


class FormerPaths:
    """Gives the module at its new path for an import of the former one. A finder and a loader, but
    without their base classes, which every start of a command would have to import.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        is_moved = fullname.removeprefix(PACKAGE) in MOVED and fullname.startswith(PACKAGE)
        return ModuleSpec(fullname, cast(Any, self)) if is_moved else None

    def create_module(self, spec: ModuleSpec) -> None:
        """An ordinary module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        sys.modules[name] = import_module(PACKAGE + MOVED[name.removeprefix(PACKAGE)])
