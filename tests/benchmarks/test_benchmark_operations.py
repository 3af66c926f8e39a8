"""The operations benchmark: its arguments, its figures, and its baseline."""

from __future__ import annotations

import asyncio
import gc
import io
import json
import mmap
import time
from pathlib import Path

import pytest
from rich.console import Console

from benchmarks.operations.arguments import CASES, STORES, parse
from benchmarks.operations.backup_case import measure_backup
from benchmarks.operations.command import as_json, as_table
from benchmarks.operations.figures import (
    BackupFigures,
    BackupRound,
    CallCosts,
    Command,
    Rebuild,
    RebuildFigures,
    RebuildRound,
    ReplicationFigures,
    TransferFigures,
    TransferRound,
    TrimFigures,
)
from benchmarks.operations.rebuild_case import measure_rebuild
from benchmarks.operations.replay_case import measure_replay
from benchmarks.operations.restart_case import RestartPlan, measure_restart
from benchmarks.operations.snapshot_case import TransferPlan
from benchmarks.operations.strain import straining
from benchmarks.plain_copy import PlainCopy, plain_copy


def transfer(seconds: float) -> TransferRound:
    return TransferRound(
        seconds=(seconds, 100.0, seconds / 2),
        plain_seconds=(2.0, 2.0),
        hashed_seconds=(2.5,),
        memory_mb=30.0,
        late_ms=12.0,
        busy_ms=4.0,
        late_beside_plain_ms=9.0,
        appends_alone_per_s=1000.0,
        appends_per_s=800.0,
        appends_beside_plain_per_s=900.0,
        seconds_beside_appends=(8.0,),
        plain_seconds_beside_appends=(4.0,),
    )


SNAPSHOT = TransferFigures(
    "snapshot, s3", 200_000_000, (transfer(2.5), transfer(4.0), transfer(2.0))
)
REPLICATION = ReplicationFigures(8, (1.5, 2.5, 2.0), (0.3, 0.1, 0.2), (0.01, 0.02, 0.03))
TRIM = TrimFigures(1000, 100, 1100, 150, 0.5, 3.0)


def test_arguments() -> None:
    """Goal: everything by default, less on request. How: none, some, nonsense."""
    everything = parse([])
    assert (everything.cases, everything.stores) == (CASES, STORES)
    assert everything.size_bytes == 256 * 1024 * 1024
    some = parse(["--case", "trim", "--records", "10000000", "--store", "file", "--size", "1024"])
    assert (some.cases, some.stores, some.records) == (("trim",), ("file",), 10_000_000)
    assert some.size_bytes == 1 << 30
    for wrong in (["--case", "nothing"], ["--rounds", "0"], ["--size", "x"]):
        with pytest.raises(SystemExit):
            parse(wrong)


def test_figures_are_medians_of_shares() -> None:
    """Goal: the share of each round, then the median. How: three rounds."""
    assert SNAPSHOT.of("share_of_plain") == 0.8
    assert SNAPSHOT.of("share_of_hashed") == 1.0
    assert SNAPSHOT.of("appends_kept") == 0.8
    assert TRIM.share_back == 0.95
    assert TrimFigures(1, 100, 100, 100, 0.1, None).share_back == 0.0


def test_table_and_json() -> None:
    """Goal: each figure beside its floor, and the rounds for programs. How: print them."""
    found = [SNAPSHOT, REPLICATION, TRIM]
    console = Console(width=150, record=True, file=io.StringIO())
    console.print(as_table(found))
    text = console.export_text()
    for expected in (
        "80 % (50–100)",
        "≥ 60 %",
        "25 (25–25) MB/s",
        "100 % of one with SHA-256",
        "2.00 s",
        "200 ms",
        "95 %",
        "≥ 90 %",
        "90 % beside plain",
    ):
        assert expected in text
    snapshot, replication, trim = json.loads(as_json(found))["cases"]
    assert [one["seconds"] for one in snapshot["rounds"]] == [
        [2.5, 100.0, 1.25],
        [4.0, 100.0, 2.0],
        [2.0, 100.0, 1.0],
    ]
    assert replication["reconfigured_s"] == [1.5, 2.5, 2.0]
    assert trim["share_back"] == 0.95


def test_figures_of_rebuilds() -> None:
    """Goal: time and calls are compared within a round, beside their aims. How: one round."""
    idle, loaded = Rebuild(3.0, 3.5, 4.0, 6.0, 13.0, 0.0), Rebuild(17.0, 20.0, 30.0, 1, 1, 800.0)
    found = RebuildFigures(1 << 30, (RebuildRound(1.0, 2.0, idle, 1000.0, loaded),))
    lines = {line.figure: (line.measured, line.floor) for line in found.lines()}
    assert lines["… × copy with SHA-256"] == ("1.5 × (1.5–1.5)", "≤ 2 ×")
    assert lines["… calls kept"] == ("80 % (80–80)", "≥ 70 %")
    assert lines["… extra memory, receiver"] == ("13 MB (13–13)", "")
    (case,) = json.loads(as_json([found]))["cases"]
    assert (case["times_hashed"], case["calls_kept"]) == (1.5, 0.8)
    assert case["rounds"][0]["loaded"]["rebuilt_s"] == 20.0


@pytest.mark.slow
@pytest.mark.process
async def test_real_nodes_rebuild_a_replica(tmp_path: Path) -> None:
    """Goal: a store of RocksDB moves between processes while calls go on. How: the case, small."""
    found = await measure_rebuild(tmp_path, TransferPlan((), 32 << 20, 1, 0.2), print)
    (only,) = found.rounds
    assert found.size_bytes >= 32 << 20
    assert 0 < only.idle.received_s <= only.idle.rebuilt_s
    assert only.loaded.calls_per_s > 0


def test_figures_of_backups() -> None:
    """Goal: both commands appear beside the plain copy, and calls beside calls. How: one round."""
    only = BackupRound(2.0, 3.0, Command(4.0, 1.5, 9.0), Command(5.0, 2.0, 12.0))
    found = BackupFigures(10**9, (only,), (CallCosts(1000.0, 1030.0),))
    lines = {(line.case, line.figure): (line.measured, line.floor) for line in found.lines()}
    assert lines["restore of 1,000 MB", "… × plain copy"] == ("2.5 × (2.5–2.5)", "≤ 3 ×")
    assert lines["continuous backup", "added to a call"] == ("3.0 % (3.0–3.0)", "≤ 5 %")
    (case,) = json.loads(as_json([found]))["cases"]
    assert (case["backup_times_plain"], case["share_added"]) == (2.0, 0.03)


@pytest.mark.slow
@pytest.mark.process
async def test_real_nodes_back_up_and_restore(tmp_path: Path) -> None:
    """Goal: the case runs. How: small."""
    found = await measure_backup(tmp_path, TransferPlan((), 8 << 20, 1, 0.2), print)
    assert found.size_bytes >= 8 << 20
    assert found.rounds[0].restore.processor_s > 0
    assert found.calls[0].with_us > 0


@pytest.mark.slow
@pytest.mark.process
async def test_a_real_backup_is_replayed(tmp_path: Path) -> None:
    """Goal: the case runs, and has about the ordered number of records. How: small."""
    found = await measure_replay(tmp_path, 4000, 1, print)
    assert 2000 < found.rounds[0].records < 8000
    assert found.as_json()["records_per_s"] > 0 and len(found.lines()) == 2


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("what", ["copy", "hashed"])
async def test_a_plain_copy_leaves_nothing(tmp_path: Path, what: str) -> None:
    """Goal: a baseline that may be applied again. How: copy two files, then for some time."""
    source, target = tmp_path / "source", tmp_path / "target"
    source.mkdir()
    for name in ("a", "b"):
        (source / name).write_bytes(name.encode() * 100_000)
    copy = PlainCopy(what, str(source), target)
    (once,) = await plain_copy(copy)
    assert once > 0
    assert len(await plain_copy(copy, 0.5)) > 1
    assert not target.exists()
    assert len(list(source.iterdir())) == 2


@pytest.mark.medium
async def test_strain_sees_a_block_and_memory() -> None:
    """Goal: a blocked loop is detected. How: compute for a while, and keep some memory."""
    gc.collect()  # What earlier tests have left must not be freed meanwhile.
    with straining() as strain:
        await asyncio.sleep(0.05)
        kept = mmap.mmap(-1, 40_000_000, mmap.MAP_PRIVATE)  # The heap would reuse resident pages.
        kept[::1000] = b"x" * 40_000
        end = time.thread_time() + 0.05
        while time.thread_time() < end:
            pass
        await asyncio.sleep(0.1)
    assert len(kept) == 40_000_000
    assert strain.busy_ms >= 50 and strain.late_ms >= 40
    assert strain.memory_mb >= 30


@pytest.mark.slow
@pytest.mark.process
async def test_a_rolling_restart_copies_no_store(tmp_path) -> None:
    """Goal: the case runs, and callers lose nothing. How: little state, and short absences."""
    found = await measure_restart(tmp_path, RestartPlan(24 << 20, away_s=12), print)
    assert found.stores_copied == 0 and all(phase.calls for phase in found.phases)
    assert (
        len(found.lines()) == 11 and json.loads(as_json([found]))["cases"][0]["case"] == "restart"
    )
