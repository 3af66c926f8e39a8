"""Connects a node's doctor to what only a real process knows, such as its load and its files."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from restate_node.node.diagnostics.bundle_details import read_details
from restate_node.node.diagnostics.local_facts import ProcessProbes
from restate_node.node.node import Node
from restate_node.node.process.signals import Reloading
from restate_node.node.serving.port_security import PortSecurity
from restate_node.runtime.real.host.cpu_load import CpuLoad
from restate_node.runtime.real.loop import LoopWatchdog
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.task_center import TaskKind
from restate_node.types.nodes import Role


def keep_diagnosing(
    node: Node,
    security: PortSecurity,
    addresses: Mapping[str, ListenAddress],
    watchdog: LoopWatchdog,
    reloading: Reloading | None = None,
) -> None:
    """Give the doctor its probes, and start it on an admin node.

    Only the first member of a host has `reloading`.
    """
    assert node.metrics_page is not None, "the fabric port is open"
    probes = ProcessProbes(
        load=CpuLoad().read,
        paused_share=watchdog.paused_share,
        security=lambda: security.facts(addresses, node.live.options),
        details=partial(read_details, node.live, node.metrics_page),
    )
    if reloading is not None:
        probes = replace(
            probes,
            mounted=lambda: reloading.files.mounted,
            rejected=lambda: reloading.files.rejected,
            awaiting_restart=lambda: reloading.files.awaiting_restart,
            provider=reloading.oidc_keys.facts,
        )
    node.doctor.attach(probes)
    if node.has_role(Role.ADMIN):
        node.tasks.spawn(TaskKind.BACKGROUND, "diagnosis", node.doctor.watch())
