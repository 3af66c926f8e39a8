"""Decides from `restatectl status --extra --json` whether the cluster survives the next fault."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Final

REPLICATION: Final = 2
LAG_MAX: Final = 100


def what_is_missing(status: dict[str, Any], names: Collection[str]) -> str | None:
    """The first thing that a complete cluster of these nodes would have; None if it has all."""
    return next(_gaps(status, names), None)


def _gaps(status: dict[str, Any], names: Collection[str]) -> Iterator[str]:
    nodes = status["nodes"]["nodes"]
    if (members := sorted(node["name"] for node in nodes)) != sorted(names):
        yield f"the nodes are {', '.join(members)}"
    for node in nodes:
        if node["ident"] is None:
            yield f"{node['name']} does not answer"
        if (states := (node["storage_state"], node["worker_state"])) != ("read-write", "active"):
            yield f"{node['name']} is {states[0]} and {states[1]}"
    ids = {node["id"] for node in nodes}
    servers = status["metadata_servers"]["servers"]
    voters = {
        one["node"]
        for one in servers
        if one["status"] == "Member" and one["leader"] and set(one["members"]) == ids
    }
    if voters != ids:
        yield f"{min(ids ^ voters)} is no voter of a complete metadata cluster"
    if not status["logs"]["logs"]:
        yield "there are no logs"
    for log in status["logs"]["logs"]:
        # A log continues without a node only if the others can hold all copies.
        if log["kind"] != "replicated" or len(ids & set(log["nodeset"])) <= REPLICATION:
            yield f"log {log['id']} is {log['kind']} on {log['nodeset']}"
        yield from _replica_gaps(log["id"], status["partitions"]["processors"])


def _replica_gaps(partition: int, processors: list[dict[str, Any]]) -> Iterator[str]:
    rows = [row for row in processors if row["partition"] == partition]
    modes = sorted(row["mode"] for row in rows)
    if modes != ["Follower", "Leader"] or any(row["status"] != "Active" for row in rows):
        found = ", ".join(f"{row['node']} {row['mode']} {row['status']}" for row in rows)
        yield f"partition {partition} has the replicas [{found}]"
    applied = [row["applied_lsn"] or 0 for row in rows]
    if rows and max(applied) - min(applied) > LAG_MAX:
        yield f"the replicas of partition {partition} are at the LSNs {applied}"
