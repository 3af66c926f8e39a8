"""As in Restate's cluster guide, a replica that cannot bridge a trim gap says why, and waits.

The recovery, command by command, is `procedures/trim-gap.sh`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.operations.operations_cluster import OperatedCluster
from tests.operations.two_workers import (
    applied,
    is_parked,
    lose_store,
    repository,
    rows_at_one_lsn,
    start_two_workers,
    trim,
)

pytestmark = [pytest.mark.process, pytest.mark.slow]

NO_REPOSITORY = "A log trim gap was encountered, but no snapshot repository is configured!"
NO_SNAPSHOT = "A log trim gap was encountered, but no snapshot is available for this partition!"
TOO_OLD = "The latest available snapshot is from an LSN before the target LSN!"


def test_three_lines(empty: OperatedCluster, tmp_path: Path, monkeypatch) -> None:
    """Goal: no record is ever skipped, and each cause has its line. How: a worker without its
    store, its log trimmed: first without a repository, then with an empty one, then with a snapshot
    from below the trim point. One from above it ends the waiting; both replicas are then equal."""
    monkeypatch.setenv("RESTATE_WORKER__SNAPSHOTS__FROM_PEERS", "false")  # or a peer closes the gap
    directory = tmp_path / "snapshots-repository"
    directory.mkdir()
    tables = repository(f"file://{directory}")
    empty.partitions = 1
    start_two_workers(empty, tables)
    _, worker = empty.nodes
    empty.write("before")
    worker.terminate()
    lose_store(worker)
    empty.write("gap")
    trim(empty)

    is_parked(worker, NO_REPOSITORY)
    assert applied(empty, "N2") == 0
    worker.terminate()
    worker.tables = tables
    is_parked(worker, NO_SNAPSHOT)
    worker.terminate()
    empty.shown("restatectl snapshots create-snapshot 0")
    empty.write("later")
    trim(empty)
    is_parked(worker, TOO_OLD)
    assert applied(empty, "N2") == 0

    empty.shown("restatectl snapshots create-snapshot 0")
    empty.settle().write("together")
    assert worker.starts == 4
    leader, follower = rows_at_one_lsn(empty)
    assert follower == leader
