"""The classes and functions that have another name or module since a release. See `former_paths`.

A row names the former module by the path that it has today.
"""

from typing import Final

MOVED_NAMES: Final = {
    "node.config.model.NodeSettings": "node.config.files.NodeSettings",
    "node.context.ComposedNode": "node.context.NodeContext",
    "node.core.BaseNode": "node.core.NodeCore",
    "node.hosted_roles.OpenLogServer": "node.hosted_roles.log_server.LogServerRole",
    "node.hosted_roles.services_of": "node.hosted_roles.worker.services_of",
    "node.parts.AdminComponents": "node.hosted_roles.admin.AdminRole",
    "node.parts.LogComponents": "node.cluster_access.LogClient",
    "node.parts.LogServerComponents": "node.hosted_roles.log_server.LogServerRole",
    "node.parts.RunningNode": "node.parts.NodeParts",
    "node.parts.WorkerComponents": "node.hosted_roles.worker.WorkerRole",
    "node.process.main.keep_diagnosing": "node.process.diagnosis.keep_diagnosing",
    "roles.worker.invoker.context.Run": "roles.worker.invoker.run_port.Run",
    "roles.worker.invoker.reports.PendingReports": "roles.worker.invoker.reports.RunReporter",
    "roles.worker.leader.duties.LeaderServices": "roles.worker.leader.duties.LeaderDuties",
}
"""For each `module.FormerName`, its `module.CurrentName`."""

SPLIT: Final = {
    "ctl.commands.logs": "ctl.commands.logs",
    "ctl.commands.metadata_server": "ctl.commands.metadata_server",
    "ctl.commands.nodes": "ctl.commands.nodes",
    "ctl.commands.partitions": "ctl.commands.partitions",
    "ctl.commands.replicated_loglet": "ctl.commands.replicated_loglet",
    "node.serving.control_endpoints": "node.serving",
    "node.serving.metrics": "node.process.setup",
    "node.process": "node.process",
    "roles.admin.controller": "roles.admin.controller",
    "roles.admin.controller.driver": "roles.admin.controller",
    "roles.worker.leader": "roles.worker.leader",
    "roles.worker.leader.requests": "roles.worker.leader.requests",
    "roles.worker.snapshots": "roles.worker.snapshots",
    "roles.worker.snapshots.snapshotter": "roles.worker.snapshots.exports",
    "sdk.python_sdk": "sdk.step_function",
    "runtime.real.rocksdb": "runtime.real.rocksdb",
    "runtime.simulated.loop": "runtime.simulated.handles",
    "sim.history": "sim.history",
    "sim.probes": "sim.probes",
    "types.options": "types.options",
    "types.wal": "types.execution.progress",
}
"""For each module that was split, the module or package that has its names now."""
