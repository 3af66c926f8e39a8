"""One node with every role and one more worker: the smallest cluster with a trim gap.

The log is kept once, by the first node; the partition twice. So the worker may be away while
records are written, and its log be trimmed.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence

from tests.operations.operations_cluster import OperatedCluster
from tests.operations.page_tables import table
from tests.operations.partition_rows import partition_rows
from tests.process.node_processes import NodeProcess, eventually, http

PARKED_WITHIN_S = 45.0
STOPS_MAX = 3


def repository(destination: str, *more: str) -> list[str]:
    """Lines of the page's step 1."""
    return ["[worker.snapshots]", f'destination = "{destination}"', *more]


def start_two_workers(cluster: OperatedCluster, first: Sequence[str] = ()) -> None:
    """The first node with these tables and all partitions, then the worker as a follower."""
    cluster.replication = 1
    cluster.tables = first
    cluster.start(1)
    cluster.add(roles=["worker"], tables=()).start().wait_ready()
    cluster.shown("restatectl config set --partition-replication 2 --yes")
    cluster.replication = 2
    cluster.settle()
    for partition in range(cluster.partitions):
        cluster.shown(f"restatectl partitions leadership pin {partition} --node N1")
    cluster.until(lambda: set(cluster.leaders().values()) == {"N1"}, "the first node leads")


def lose_store(node: NodeProcess) -> None:
    """Delete the partition stores of a stopped worker."""
    shutil.rmtree(node.data / node.name / "db")


def trim(cluster: OperatedCluster, to: int = 0) -> int:
    """Forget the records of log 0 up to an LSN, or all, and see that they are gone."""
    found = table(cluster.shown("restatectl logs find-tail 0"), "LOG-ID  SEGMENT  STATE  TAIL-LSN")
    last = to or int(found[0]["TAIL-LSN"]) - 1
    cluster.shown(f"restatectl logs trim 0 --trim-point {last}")
    described = cluster.shown("restatectl logs describe 0 --extra")
    assert f"Trim Point LSN: {last}\n" in described, described
    return last


def applied(cluster: OperatedCluster, node: str = "N1") -> int:
    """The applied LSN of the node's replica of partition 0, or 0 if it reports none."""
    for row in cluster.processors():
        if row["ID"] == "0" and row["NODE"].startswith(f"{node}:") and row["APPLIED"] != "-":
            return int(row["APPLIED"])
    return 0


def rows_at_one_lsn(cluster: OperatedCluster) -> tuple[dict[bytes, bytes], dict[bytes, bytes]]:
    """Stop both nodes, and return the rows of the leader and of the follower.

    Some time after a snapshot, the leader appends `UpdateDurability`. If that happens between the
    two stops, the nodes start again, so that the follower applies it too.
    """
    first, worker = cluster.nodes
    for _ in range(STOPS_MAX):
        cluster.until(lambda: applied(cluster, "N1") == applied(cluster, "N2"), "equal LSNs")
        assert [node.terminate().code for node in (worker, first)] == [0, 0]
        (leader_lsn, leader), (follower_lsn, follower) = map(partition_rows, cluster.nodes)
        if leader_lsn == follower_lsn:
            return leader, follower
        for node in cluster.nodes:
            node.start().wait_ready()
        cluster.settle()
    raise AssertionError("the replicas have never stopped at the same LSN")


def is_parked(node: NodeProcess, line: str) -> None:
    """Start the node. Its processor must log `line` and wait, while the node keeps running."""
    said = node.log.stat().st_size if node.log.exists() else 0
    node.start()

    def tells() -> bool:
        return line in node.log.read_bytes()[said:].decode("utf-8", "replace")

    eventually(tells, PARKED_WITHIN_S, f"it says {line!r}", [node])
    assert node.running.poll() is None
    assert http(f"{node.address}health")[0] == 200
