"""Nine nodes in three zones lose a zone, and an operator replaces it as the manual says."""

from __future__ import annotations

import json
import shlex
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Any, Final

import pytest

from tests.chaos.cluster import ASK_AGAIN_S, Cluster, Node
from tests.process.node_processes import http

pytestmark = [pytest.mark.process, pytest.mark.slow]

ZONES: Final = ("eu.a", "eu.b", "eu.c")
NODES_PER_ZONE: Final = 3
PARTITIONS: Final = 18
SHARE_OFF_BY_MAX: Final = 4
"""Each writer spreads only its own logs, and a leader that moves takes its log with it."""
REPETITIONS_MAX: Final = 3
OPTIONS: Final = (
    'cluster-name = "zones"',
    "auto-provision = false",
    'default-replication = "{zone: 2}"',
    f"default-num-partitions = {PARTITIONS}",
)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """All nodes have all roles, as in docs/operating/production.md."""
    with closing(Cluster(tmp_path, OPTIONS)) as cluster:
        for node in [cluster.add_node(zone) for zone in ZONES * NODES_PER_ZONE]:
            cluster.start(node)
        cluster.wait("all nodes listen", lambda: _first_silent(cluster))
        cluster.command("provision")
        cluster.wait_until_redundant()
        cluster.start_load()
        yield cluster


def test_a_zone_is_lost_and_replaced(cluster: Cluster) -> None:
    """Goal: the loss of a zone, its replacement and a rolling restart lose and double no call.
    How: kill the zone of the first node under a checked load, and run the remedy of the doctor.
    """
    lost = [node for node in cluster.joined if node.location == ZONES[0]]
    ids = sorted(cluster.id_of(node) for node in lost)
    for node in lost:
        cluster.kill(node)
    cluster.joined = [node for node in cluster.joined if node not in lost]
    cluster.wait_for_answers()

    remedy = _finding_about(cluster, ZONES[0])["remedy"]
    assert "start new nodes" in remedy["action"]
    assert remedy["command"] == f"restatectl nodes retire {' '.join(ids)}"
    cluster.wait("the status names the zone", lambda: _status_without(cluster, ZONES[0]))

    _start_all(cluster, [cluster.add_node(ZONES[0]) for _ in lost])
    _follow(cluster, remedy["command"])
    cluster.wait_until_redundant()
    _check_spread(cluster, ZONES[0])

    for node in cluster.joined:
        cluster.stop(node)
        _start_all(cluster, [node])
        cluster.command("doctor", "--wait", "3m")
    cluster.wait_for_answers()
    cluster.wait_until_redundant()
    _check_calls(cluster)


def _first_silent(cluster: Cluster) -> str | None:
    silent = (node.name for node in cluster.joined if http(f"{node.address}health")[0] == 0)
    return next(silent, None)


def _status_without(cluster: Cluster, zone: str) -> str | None:
    """On a saturated machine, `status` does not wait for the diagnosis."""
    status = cluster.restatectl("status").stdout
    return None if f"zone {zone} is down" in status else f"it says {status}"


def _start_all(cluster: Cluster, nodes: list[Node]) -> None:
    for node in nodes:
        cluster.start(node)
    for node in nodes:
        cluster.wait_until_up(node)


def _follow(cluster: Cluster, command: str) -> None:
    """On a saturated machine the retirement gives up, and asks the operator to repeat it."""
    arguments = shlex.split(command)[1:]
    if all(cluster.restatectl(*arguments).returncode for _ in range(REPETITIONS_MAX)):
        cluster.command(*arguments)


def _finding_about(cluster: Cluster, zone: str) -> Any:
    """Wait until the doctor says that the zone is down."""
    found: list[Any] = []

    def obstacle() -> str | None:
        done = cluster.restatectl("doctor", "--json")
        findings = json.loads(done.stdout or "{}").get("findings", [])
        found.extend(one for one in findings if f"zone {zone} is down" in one["summary"])
        return None if found else f"it says {[one['summary'] for one in findings]}"

    cluster.wait("the doctor names the zone", obstacle, ASK_AGAIN_S)
    return found[0]


def _check_spread(cluster: Cluster, zone: str) -> None:
    """Each log has a log server in each zone, and those of this zone share the logs. The others
    may not: on a busy machine, some nodes join after the first placement.
    """
    status = json.loads(cluster.command("status", "--extra", "--json"))
    zone_of = {node["id"]: node["location"] for node in status["nodes"]["nodes"]}
    nodesets = [log["nodeset"] for log in status["logs"]["logs"]]
    assert {tuple(sorted(zone_of[node] for node in nodeset)) for nodeset in nodesets} == {ZONES}
    use, share = Counter(chain(*nodesets)), PARTITIONS // NODES_PER_ZONE
    counts = [use[node] for node in zone_of if zone_of[node] == zone]
    assert max(abs(count - share) for count in counts) <= SHARE_OFF_BY_MAX, use


def _check_calls(cluster: Cluster) -> None:
    load = cluster.load
    cluster.wait("the last calls end", lambda: None if load.finish() else load.last_refusal)
    cluster.wait_until_equal()
    # Sends and timers may still be on their way.
    cluster.wait(
        "each call is counted once",
        lambda: load.ledger.balance(load.counted()).problem(),
        ASK_AGAIN_S,
    )
