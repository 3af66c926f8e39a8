"""Deliberate bugs that show when a disk hangs or is slow."""

from __future__ import annotations

from dataclasses import replace

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.roles.admin.controller.driver import Controller
from restate_node.roles.worker.leader.election import LeaderElector
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant


@mutant(Controller, "_view")
def alive_is_enough(inner: Original, controller: Controller) -> ClusterView:
    """The controller leaves the leaders on a node whose disk hangs (V6)."""
    return replace(inner(controller), failing=frozenset())


@mutant(LeaderElector, "yield_to")
def successor_only_in_log(*_: object) -> None:
    """A leader waits for the announcement of its successor, which its hung store never lets it
    apply. So it takes the log back (V6).
    """
