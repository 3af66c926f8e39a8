"""Backups and snapshots of real nodes on real S3 servers."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from restate_node.types.options.snapshots import SnapshotOptions
from tests.process.node_processes import NodeProcess, end
from tests.process.test_blob_files import check_values, start_and_fill
from tests.runtime.contracts.s3_servers import BUCKET, SERVERS, s3_server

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
