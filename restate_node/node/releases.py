"""Composes the keeper of releases."""

from __future__ import annotations

from restate_node.node.composed_node import ComposedNode
from restate_node.node.replays import replay_checks
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.releases.drain import KeeperMeans
from restate_node.roles.admin.releases.keeper import ReleaseKeeper
from restate_node.runtime.tasks import TaskKind


def start_keeper(node: ComposedNode) -> None:
    """Start it on an admin node that has joined its cluster."""
    parts, rng = node.parts, node.ports.stream()
    assert parts.admin is not None, "only an admin node has a keeper"
    controller = parts.admin.controller

    def has_turn() -> bool:
        """A node that is cut off would miss the workers of the others."""
        return controller.is_controller and parts.contact.cut_off() is None

    def move_after_s() -> float | None:
        after_ms = node.live.options.workers.move_after_ms
        return None if after_ms is None or node.cache.is_held.value else after_ms / 1000

    means = KeeperMeans(
        SchemaRegistry(node.cache, node.client, node.workers, node.clock, rng, node.synchronize),
        replay_checks(node),
        InvocationControl(parts.calls, rng, node.cluster_format),
        move_after_s,
    )
    keeper = ReleaseKeeper(means, node.workers.served, has_turn, node.tasks)
    node.tasks.spawn(TaskKind.ADMIN, "release keeper", keeper.run())
