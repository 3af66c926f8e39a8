"""Backup and restore with real nodes, real stores and a bucket.

`stored/backup-format-3.tar.gz` is the backup of a node of release 0.3.0 that opened
`format-2-stopped`. After its full backup, it changed the state of 20 objects. Every later release
MUST restore it.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from restate_node.types.options.snapshots import SnapshotOptions
from tests.process.counting_load import CountingLoad, post
from tests.process.node_processes import (
    NodeProcess,
    end,
    eventually,
    guarded,
    http,
    run,
)
from tests.process.test_stored_data import check_format_2, check_format_3, query, unpack
from tests.runtime.contracts.s3_service import create_bucket, s3_service

pytestmark = pytest.mark.process

URL = "s3://backups/shop"
LATER = "SELECT count(*) AS n FROM state WHERE key = 'later'"


@pytest.fixture
def nodes() -> Iterator[list[NodeProcess]]:
    """The nodes that a test adds end with it."""
    started: list[NodeProcess] = []
    yield started
    end(started)


@pytest.fixture
def service() -> Iterator[SnapshotOptions]:
    with s3_service() as options:
        yield options


def test_the_sample_backup_is_restored(tmp_path: Path, nodes: list[NodeProcess]) -> None:
    """Goal: a backup of the first release that had them restores everything, also to more
    partitions. How: compare with the list that was made with it.
    """
    unpack("backup-format-3", tmp_path)
    url, expected = (
        (tmp_path / "backup").as_uri(),
        json.loads((tmp_path / "expected.json").read_text()),
    )
    node = NodeProcess(tmp_path, "new", ["auto-provision = false"]).start()
    nodes.append(node)
    verified = run(["restatectl", "backup", "verify", "--from", url, "--json"])
    assert json.loads(verified.out)["ok"], verified
    assert "--from" in run(["restatectl", "backup", "list", "--from", f"{url}-typo"]).refused()
    command = ("restore", "--from", url, "--to-time", expected["after_ten_patches"], "-n", "8")
    summary = node.ctl_json(*command)
    assert (summary["partitions"], summary["restored_to"]) == (8, expected["after_ten_patches"])
    node.wait_ready()
    check_format_2(node, expected)
    assert query(node, LATER) == [{"n": 10}]
    assert node.ctl_json(*command) == summary
    assert "nothing was changed" in node.ctl("restore", "--from", url).refused()


@pytest.mark.slow
def test_a_drill_needs_no_cluster(tmp_path: Path) -> None:
    """Goal: the command restores into real stores, and reads them. How: a backup of 0.3.0."""
    unpack("format-3-killed", tmp_path)
    url = (tmp_path / "backup").as_uri()
    drilled = json.loads(run(["restatectl", "backup", "drill", "--from", url, "--json"]).out)
    assert drilled["ok"] and drilled["rows"] > 100


@pytest.mark.slow
def test_the_backup_of_release_3_is_drilled_and_restored(
    tmp_path: Path, nodes: list[NodeProcess]
) -> None:
    """Goal: it has everything. The restored cluster proves a backup of its own, which no damaged
    file of a store enters. How: real stores, and real processes that read them.
    """
    unpack("format-3-killed", tmp_path)
    shutil.rmtree(tmp_path / "data")
    url, expected = (tmp_path / "backup").as_uri(), (tmp_path / "expected.json").read_text()
    drilled = json.loads(run(["restatectl", "backup", "drill", "--from", url, "--json"]).out)
    assert drilled["ok"] and drilled["rows"] > 100 and drilled["compared_partitions"] == 0
    keys = (
        'cluster-name = "data-v3"',
        "worker.disable-scheduler = true",
        f'restore-from = "{url}"',
        f'backup.destination = "{(tmp_path / "next").as_uri()}"',
        'backup.upload-interval = "200ms"',
    )
    nodes.append(node := NodeProcess(tmp_path, "new", keys).start())
    check_format_3(node.wait_ready(), json.loads(expected))
    assert node.ctl_json("backup", "create")["rows_read"]
    assert node.ctl_json("backup", "drill")["compared_partitions"] == 4
    assert "passed its verification" in node.ctl("doctor").out
    assert node.ctl_json("backup", "list")["verified"]["ok"]
    scraped = http(f"{node.address}metrics")[1].decode()
    for name in ("verification_age_seconds", "verification_failed", "restore_estimate_seconds"):
        assert f"\nrestate_backup_{name}" in scraped
    victim = max(node.data.rglob("*.blob"), key=lambda file: file.stat().st_size)
    with victim.open("r+b") as file:
        for position in range(100, victim.stat().st_size - 100, 4096):
            file.seek(position)
            file.write(b"damage")
    creating = subprocess.Popen(
        guarded(["restatectl", "--address", node.address, "backup", "create"])
    )
    try:
        eventually(lambda: "CRC mismatch" in node.log.read_text(), 60, "the damage", nodes)
    finally:
        creating.kill()
        creating.wait()
    assert run(["restatectl", "backup", "drill", "--from", (tmp_path / "next").as_uri()]).code == 0


def three_nodes(directory: Path, service: SnapshotOptions) -> list[NodeProcess]:
    tables = (
        "[backup]",
        f'destination = "{URL}"',
        f'aws-endpoint-url = "{service.aws_endpoint_url}"',
        f'aws-region = "{service.aws_region}"',
        f'aws-access-key-id = "{service.aws_access_key_id}"',
        f'aws-secret-access-key = "{service.aws_secret_access_key}"',
        "aws-allow-http = true",
    )
    made = [NodeProcess(directory, f"n{number}", tables=tables) for number in (1, 2, 3)]
    addresses = json.dumps([node.address for node in made])
    keys = (
        "default-num-partitions = 4",
        "default-replication = 2",
        f"metadata-client.addresses = {addresses}",
    )
    return [replace(node, keys=keys) for node in made]


@pytest.mark.slow
def test_three_nodes_are_lost_under_load(
    tmp_path: Path, nodes: list[NodeProcess], service: SnapshotOptions
) -> None:
    """Goal: with default intervals no uploaded call is lost, no count is wrong, and the load goes
    on after the release. How: kill and wipe all nodes while clients count.
    """
    asyncio.run(create_bucket("backups", service))
    nodes += [node.start() for node in three_nodes(tmp_path, service)]
    first = nodes[0].wait_ready()
    load = CountingLoad(nodes, clients=4)
    load.start()
    eventually(lambda: "Restorable" in first.ctl("backup", "list").out, 60, "a full backup", nodes)
    load.wait_for_calls(200)
    before, counted_at = dict(load.called), datetime.now(UTC)

    def is_uploaded() -> bool:
        return datetime.fromisoformat(first.ctl_json("backup", "list")["newest"]) > counted_at

    eventually(is_uploaded, 60, "an upload", nodes)
    end(nodes)
    load.stop_soon()
    acknowledged = dict(load.called)
    shutil.rmtree(first.data)
    for node in nodes:
        node.log.unlink()
        node.starts = 0
        node.start()
    advice = f"restatectl restore --from {URL}"
    eventually(lambda: advice in first.log.read_text(), 60, "the advice", nodes)
    summary = first.ctl_json("restore", "--from", URL)
    assert summary["replication"] == "{node: 2}"
    assert datetime.fromisoformat(summary["restored_to"]) > counted_at
    rows = query(first, "SELECT service_key, value_utf8 FROM state")
    restored = {row["service_key"]: int(row["value_utf8"]) for row in rows}
    assert all(before[name] <= restored[name] <= acknowledged[name] + 1 for name in before)
    assert not query(first, "SELECT id FROM sys_invocation WHERE status = 'running'")
    assert first.ctl_json("release")["changed"]
    load.stop()
    first.kill()  # the node that has restored
    load.nodes = nodes[1:]
    for name, count in load.called.items():
        for number in range(before[name] - 1, count + 1):
            url, key = f"{nodes[1].ingress}/Tally/{name}/add", f"{name}-{number}"
            eventually(lambda url=url, key=key: post(url, 1, key), 60, key, nodes)
    assert load.counted() == {name: count + 1 for name, count in load.called.items()}
    assert nodes[1].ctl_json("hold")["unconfirmed"] != []
    assert http(f"{nodes[1].ingress}/Tally/held/add", b"1", timeout_s=1)[0] == 0
