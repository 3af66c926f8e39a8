"""Each mechanism that takes work from a node by itself, with a mutant that removes it.

A new mechanism needs one here, so that `sim.incidents` judges it.
"""

from __future__ import annotations

from dataclasses import replace
from math import inf
from typing import Final

from restate_node.cluster import isolation_monitor
from restate_node.fabric.pool import Destination, LanePool
from restate_node.node.health.disk_monitor import DiskMonitor
from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.disk_health import DiskFailureDetector
from restate_node.protocol.gossip.peer import PeerRecord
from restate_node.roles.admin.controller import reports
from restate_node.roles.admin.controller.driver import Controller
from restate_node.roles.admin.controller.reports import WorkerReports
from restate_node.runtime.simulated.patching import Original, around, patched, replaced
from restate_node.sim.incidents.comparison import Mechanism
from restate_node.sim.mutant import mutant
from restate_node.sim.mutants.demotions import no_demotion
from restate_node.sim.mutants.links import no_detour
from restate_node.types.messages.fabric import Swimlane
from restate_node.types.messages.gossip import DiskReport


@mutant(PeerRecord, "judge")
def nobody_dies(inner: Original, *arguments: object, **_: bool) -> bool:
    """A silent node keeps its work, and its connections."""
    return inner(*arguments, may_accuse=False)


@mutant(WorkerReports, "hear")
def reports_never_expire(inner: Original, kept: WorkerReports, now: float) -> bool:
    """A living node keeps its leaders, however long it does not answer the controller."""
    with patched([replaced(reports, "REPORT_AGE_MAX_S", inf)]):
        return inner(kept, now)


@mutant(isolation_monitor, "is_cut_off")
def no_isolation(*_: object) -> bool:
    """A node that reaches no peer passes its health check."""
    return False


@mutant(DiskFailureDetector, "judge", around(DiskMonitor, "failure", lambda *_: None))
def no_disk_fails(_inner: Original, _detector: object, own_ms: int, *_: object) -> DiskReport:
    """A node whose disk hangs or is slow keeps its work, and passes its health check."""
    return DiskReport(own_ms)


@mutant(Controller, "_view")
def no_disk_is_full(inner: Original, controller: Controller) -> ClusterView:
    """A node whose disk is full keeps its leaders."""
    return replace(inner(controller), full=frozenset())


@mutant(Controller, "_view")
def never_steady(inner: Original, controller: Controller) -> ClusterView:
    """A node keeps its leaders, however many it has."""
    return replace(inner(controller), steady=False)


@mutant(LanePool, "_share")
def new_connections_are_tested(_: Original, pool: LanePool, peer: Destination, *__: object) -> None:
    """A lane that cannot open closes the connection of the large probes, so its link breaks."""
    lanes = pool._links  # pyright: ignore[reportPrivateUsage]
    if (connection := lanes[peer, Swimlane.LARGE_PROBE].connection) is not None:
        connection.close("new connections are being tested")


MECHANISMS: Final = (
    Mechanism("failure detection", nobody_dies, "state=dead"),
    Mechanism("the expiry of reports", reports_never_expire, "does not answer the controller"),
    Mechanism("detours", no_detour, "detour=N"),
    Mechanism("demotion", no_demotion, "node is demoted"),
    Mechanism("isolation", no_isolation, "node is cut off"),
    Mechanism("the failover for slow disks", no_disk_fails, "hangs or is slow"),
    Mechanism("the failover for full disks", no_disk_is_full, "is full"),
    Mechanism("leader balancing", never_steady, " leads "),
)
