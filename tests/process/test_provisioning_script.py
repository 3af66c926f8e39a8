"""A script that provisions a cluster with split roles gets its values, or an error."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.process.node_processes import NodeProcess, end, eventually

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_the_flags_decide(tmp_path: Path) -> None:
    """Goal: the metadata server leaves it to the script, and a repetition with other values fails.
    How: only the admin node has `auto-provision = false`.
    """
    storage = NodeProcess(tmp_path, "storage", roles=["metadata-server", "log-server"])
    keys = ["auto-provision = false", f'metadata-client.addresses = ["{storage.address}"]']
    front = NodeProcess(tmp_path, "front", keys, roles=["admin", "worker", "http-ingress"])
    try:
        front.start()
        eventually(lambda: "waiting for the cluster" in front.log.read_text(), 60, "it looks")
        storage.start()
        waits = "the admin node front has auto-provision = false"
        eventually(lambda: waits in storage.log.read_text(), 60, "it waits", [storage])
        flags = ["--num-partitions", "4", "--replication", "1"]
        assert storage.ctl("provision", *flags).code == 0
        again = storage.ctl("provision", *flags)
        assert again.code == 0 and "already been provisioned" in again.out, again
        for other, words in (
            (["--num-partitions", "5"], "num-partitions 4 instead of 5"),
            (["--log-replication", "2"], "log-replication {node: 1} instead of {node: 2}"),
            (["--partition-replication", "2", "--dry-run"], "partition-replication {node: 1}"),
            (["--log-default-nodeset-size", "3"], "nodeset-size 0 instead of 3"),
        ):
            refused = storage.ctl("provision", *other)
            assert refused.code == 1 and words in refused.err, refused
    finally:
        end([storage, front])
