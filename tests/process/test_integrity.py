"""An operator finds a replica that differs and replaces it, with real stores and processes."""

from __future__ import annotations

import asyncio
import json

import pytest

from restate_node.protocol.partition.rows import tables
from restate_node.roles.worker.replica.buffered_rows import FAMILY
from restate_node.roles.worker.replica.partition_store import STORE_OPTIONS, store_path
from restate_node.runtime.real.disk import RealDisk
from tests.process.node_processes import NodeProcess, eventually
from tests.process.test_three_nodes import nodes

__all__ = ["nodes"]

pytestmark = [pytest.mark.process, pytest.mark.slow]


async def plant_state(node: NodeProcess, partition: int) -> None:
    """Write a row that no record has caused."""
    store = RealDisk(node.data / node.name).open_store(store_path(partition), STORE_OPTIONS)
    row, batch = tables.write_state(tables.StateOwner(1, "S", "k"), "v", b"secret"), store.batch()
    batch.put(FAMILY, row.key, row.value)
    store.write(batch)
    await store.flush()
    await store.close()


def test_a_difference_is_found_and_ended(nodes: list[NodeProcess]) -> None:
    """Goal: the commands of the manual work. How: change the store of a stopped node."""
    first = nodes[0]

    def verified(result: str) -> dict | None:
        outcome = first.ctl("partitions", "verify", str(partition), "--json")
        document = json.loads(outcome.out)
        assert "secret" not in outcome.out
        assert outcome.code == (document["partitions"][0]["result"] != "equal")
        return document if document["partitions"][0]["result"] == result else None

    eventually(lambda: first.ctl("partitions", "verify").code == 0, 60, "equal", nodes)
    names = {node["name"]: node["id"].split(":")[0] for node in first.ctl_json("status")["nodes"]}
    victim, wrong = nodes[2], names["node-3"]
    compared = first.ctl_json("partitions", "verify")["partitions"]
    partition, replicas = next(
        (one["partition"], one["compared"]) for one in compared if wrong in one["compared"]
    )
    [right] = set(replicas) - {wrong}

    assert victim.terminate().code == 0
    asyncio.run(plant_state(victim, partition))
    victim.start().wait_ready()
    found = eventually(lambda: verified("different"), 60, "different", nodes)
    assert found["differences"] == [
        {"partition": partition, "key": "state S/k v", "same_value": [[wrong]], "missing": [right]}
    ]
    eventually(lambda: "differ" in first.ctl("status").out, 30, "status", nodes)

    rebuild = ("partitions", "rebuild", str(partition), "--node", wrong)
    [other] = set(names.values()) - set(replicas)
    assert "stays as it is" in first.ctl(*rebuild, "--from", other).refused()
    kept_in = first.ctl_json(*rebuild, "--from", right)["kept_in"]
    assert (victim.data / victim.name / kept_in / "CURRENT").exists()
    eventually(lambda: verified("equal"), 60, "equal", nodes)
    eventually(lambda: not first.ctl_json("status")["differing_partitions"], 30, "status", nodes)
    assert "was rebuilt" in first.ctl(*rebuild).out
