"""Deliberate bugs that show when a node is only half connected."""

from __future__ import annotations

from functools import partial
from typing import Final

from restate_node.cluster.isolation_monitor import IsolationMonitor
from restate_node.cluster.membership import Membership
from restate_node.fabric.fabric import Fabric
from restate_node.sim.mutant import mutant
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import LargePing


@mutant(Membership, "set_demoted")
def no_demotion(*_: object) -> None:
    """A node keeps its partitions, although the others cannot call it."""


@mutant(IsolationMonitor, "cut_off")
def health_ignores_links(*_: object) -> None:
    """A node that reaches no leader stays in the load balancer."""


@mutant(Fabric, "probe_large")
def probes_are_small(_: object, fabric: Fabric, node: PlainNodeId) -> None:
    """A link that drops large packets counts as sound."""
    on_probed = fabric._on_probed  # pyright: ignore[reportPrivateUsage]
    fabric.submit(node, LargePing(b""), partial(on_probed, node))


MUTANTS: Final = {bug.name: bug for bug in (no_demotion, health_ignores_links, probes_are_small)}
