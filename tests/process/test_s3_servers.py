"""Backups and snapshots of real nodes on real S3 servers."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from restate_node.types.options.snapshots import SnapshotOptions
from tests.process.node_processes import NodeProcess, end, eventually, http
from tests.process.released import unpack_release
from tests.process.test_blob_files import check_values, start_and_fill
from tests.process.test_three_nodes import PARTITIONS, identity, leaders, trio
from tests.runtime.contracts.s3_servers import BUCKET, SERVERS, s3_server
from tests.waiting import whole_lines

pytestmark = [pytest.mark.process, pytest.mark.medium]

URL = f"s3://{BUCKET}/backup"


@pytest.fixture(params=SERVERS)
def access(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[SnapshotOptions]:
    """A server. Nodes and `restatectl --from` find it in the variables of AWS."""
    with s3_server(request.param, tmp_path_factory.mktemp(request.param)) as access:
        for name in ("endpoint_url", "region", "access_key_id", "secret_access_key"):
            monkeypatch.setenv(f"AWS_{name.upper()}", getattr(access, f"aws_{name}"))
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        yield access


@pytest.mark.slow_after(1)
@pytest.mark.usefixtures("access")
def test_backup_drill_and_restore(tmp_path: Path) -> None:
    """Goal: all values come back. How: snapshots, a backup, and the loss of the only node."""
    keys = ["default-num-partitions = 2", f'backup.destination = "{URL}"']
    snapshots = f'worker.snapshots.destination = "s3://{BUCKET}/snapshots"'
    old = NodeProcess(tmp_path / "old", "n1", [*keys, snapshots])
    new = NodeProcess(tmp_path / "new", "n1", [*keys, f'restore-from = "{URL}"'])
    try:
        start_and_fill([old])
        for _ in range(2):  # The second one replaces the pointer, with If-Match.
            check_values(old)
            assert old.ctl("snapshots", "create-snapshot").code == 0
        assert old.ctl("snapshots", "verify").code == 0
        assert old.ctl("backup", "create").code == 0
        drilled = old.ctl_json("backup", "drill")
        assert drilled["ok"] and drilled["compared_partitions"] == 2
        old.kill()
        assert "object store check failed" not in old.log.read_text()
        assert new.start().wait_ready().ctl("release").code == 0
        check_values(new)
        assert new.ctl("backup", "verify", "--from", URL).code == 0
    finally:
        end([old, new])


@pytest.mark.slow
@pytest.mark.usefixtures("access")
def test_a_large_round_beside_the_previous_release(tmp_path: Path) -> None:
    """Goal: a leader uploads its share, and the uploader that of a leader which cannot. How:
    each of three nodes leads a partition, the last with release 0.3.0. One round gets 100 MB.
    """
    release, nodes = unpack_release(tmp_path / "release", "0.3.0"), trio(tmp_path)
    for node in nodes:
        node.release = release
        node.keys = [key.replace("replication = 2", "replication = 3") for key in node.keys]
        node.tables = [f'backup.destination = "{URL}"', 'backup.upload-interval = "1h"']
    uploader, _, older = nodes
    try:
        start_and_fill(nodes)
        for node in nodes[:2]:
            assert node.terminate().code == 0
            node.release = None
            node.start().wait_ready()
        for partition, node in enumerate(nodes):
            pin = ("pin", str(partition), "--node", identity(nodes, node)[0])
            assert uploader.ctl("partitions", "leadership", *pin).code == 0
        eventually(lambda: len(set(leaders(nodes).values())) == PARTITIONS, 90, "the pins", nodes)
        assert uploader.ctl("backup", "create").code == 0
        value = json.dumps("x" * 500_000).encode()
        for key in range(100):
            assert http(f"{uploader.ingress}/Shelf/large-{key}/put", value, 60)[0] == 200
        before = uploader.ctl_json("backup", "list")["newest"]
        uploader.tables = uploader.tables[:1]
        uploader.write_config()
        uploader.running.send_signal(signal.SIGHUP)
        eventually(lambda: uploader.ctl_json("backup", "list")["newest"] > before, 90, "a round")
        drilled = uploader.ctl_json("backup", "drill")
        assert drilled["ok"] and drilled["replayed_records"] >= 200, drilled
        taken = [line for line in whole_lines(uploader.log) if "takes over" in line]
        assert len(taken) == 1 and identity(nodes, older)[0] in taken[0], taken
    finally:
        end(nodes)
