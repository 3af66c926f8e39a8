"""How many copies a cluster keeps if nobody has chosen a replication."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.node.start.join import default_configuration
from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.controller.default_replication import ONE_COPY, raised
from restate_node.protocol.joining import first_partition_table
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState, WorkerState
from restate_node.types.options.node import NodeOptions
from restate_node.wire.partitions import decode_partition_table, encode_partition_table

ALL, LOG, WORKER = frozenset(Role), frozenset([Role.LOG_SERVER]), frozenset([Role.WORKER])
DEFAULT = default_configuration(NodeOptions())


def view(roles: dict[str, frozenset[Role]], dead: int = 0) -> ClusterView:
    nodes = {
        n: Node(
            name,
            GenerationalNodeId(n, 1),
            f"http://n{n}/",
            own,
            StorageState.READ_WRITE,
            worker_state=WorkerState.ACTIVE,
        )
        for n, (name, own) in enumerate(roles.items(), 1)
    }
    alive = frozenset(node.current_generation for n, node in nodes.items() if n != dead)
    return ClusterView(NodesConfiguration(1, "c", nodes), first_partition_table(DEFAULT), {}, alive)


THREE = dict.fromkeys("abc", ALL)


@pytest.mark.parametrize(
    ("cluster", "logs", "partitions"),
    [
        (view({"a": ALL, "b": ALL}), 1, 1),
        (view(THREE), 2, 2),
        (view(THREE, dead=3), 1, 1),
        (view({"a": ALL, "a/member-2": ALL, "a/member-3": ALL}), 1, 1),
        (view({"a": ALL, "b": WORKER, "c": WORKER}), 1, 1),
        (view({"a": ALL, "b": LOG, "c": LOG}), 2, 1),
    ],
)
def test_three_hosts_keep_two_copies(cluster: ClusterView, logs: int, partitions: int) -> None:
    """Goal: only living hosts with log servers count. How: a table of clusters."""
    wanted = raised(DEFAULT, cluster)
    assert (wanted.provider.replication.copies, wanted.partition_replication.copies) == (
        logs,
        partitions,
    )


def test_a_chosen_or_earlier_value_stays() -> None:
    """Goal: also 1. How: the option, and a partition table as earlier releases have stored it."""
    chosen = default_configuration(replace(NodeOptions(), default_replication=ONE_COPY))
    assert raised(chosen, view(THREE)) == chosen
    for wanted, is_default in ((chosen, False), (DEFAULT, True)):
        stored = encode_partition_table(first_partition_table(wanted))
        assert (b"has_default_replication" in stored) is is_default
        assert decode_partition_table(stored).has_default_replication is is_default
