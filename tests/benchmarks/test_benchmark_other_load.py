"""How the benchmarks notice other load on the machine."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from benchmarks.common import other_load
from benchmarks.common.other_load import OtherLoad, others_seconds, verdict

OWN = os.getpid()
OTHER, CHILD, GRANDCHILD = range(OWN + 1, OWN + 4)
TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def write_proc(
    proc: Path, steal: int = 0, ticks: str = "0 0 0 0", of: int = 0, first: int = 1
) -> Path:
    """A `/proc` in which only the process `of` has worked. Process 2 is a kernel thread."""
    (proc / "stat").write_text(f"cpu  11 12 13 14 15 16 17 {steal} 0 0\ncpu0 1 2 3\n")
    parents = {first: 0, 2: 0, OWN: 1, OTHER: 1, CHILD: OWN, GRANDCHILD: CHILD}
    for number, parent in parents.items():
        flags, used = 0x208040 if number == 2 else 0x400000, ticks if number == of else "0 0 0 0"
        (proc / str(number)).mkdir()
        line = f"{number} (a) b) S {parent} 7 7 0 -1 {flags} 5 5 5 5 {used} 20 0 1\n"
        (proc / str(number) / "stat").write_text(line)
    return proc


@pytest.mark.parametrize(
    ("machine", "ticks"),
    [
        pytest.param({"of": OTHER, "ticks": "30 4 0 0"}, 34, id="another process"),
        pytest.param({"of": OTHER, "ticks": "0 0 50 6"}, 56, id="its ended children"),
        pytest.param({"steal": 70}, 70, id="steal time"),
        pytest.param({"of": OWN, "ticks": "9 9 9 9"}, 0, id="the benchmark"),
        pytest.param({"of": CHILD, "ticks": "9 9 9 9"}, 0, id="its server"),
        pytest.param({"of": GRANDCHILD, "ticks": "9 9 9 9"}, 0, id="a member of its server"),
        pytest.param({"of": 2, "ticks": "0 9 0 0"}, 0, id="a kernel thread"),
    ],
)
def test_whose_time_counts(tmp_path: Path, machine: dict, ticks: int) -> None:
    """Goal: a run does not disturb itself, and all else counts. How: a table."""
    assert others_seconds(write_proc(tmp_path, **machine)) == ticks / TICKS_PER_S


def test_a_system_that_hides_processes_is_not_called_quiet(tmp_path: Path) -> None:
    """Goal: unknown is not zero. How: no `/proc`, and one without the first process."""
    assert others_seconds(tmp_path / "missing") is None
    assert others_seconds(write_proc(tmp_path, first=OWN + 9)) is None


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc")
def test_the_real_proc_is_read() -> None:
    """Goal: the format is that of the kernel. How: some process has worked before this one."""
    assert others_seconds() > 0


def test_the_share_is_of_all_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: one busy core of four is a quarter. How: readings that are ten seconds apart."""
    monkeypatch.setattr(other_load, "others_seconds", iter([500, 510]).__next__)
    monkeypatch.setattr(other_load, "monotonic", iter([20, 30]).__next__)
    monkeypatch.setattr(os, "cpu_count", lambda: 4)
    assert OtherLoad().share() == 0.25


def test_time_that_vanishes_is_not_called_quiet(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the share is unknown. How: an old process ends, and no parent gets its time."""
    monkeypatch.setattr(other_load, "others_seconds", iter([500, 400]).__next__)
    assert OtherLoad().share() is None


@pytest.mark.parametrize(
    ("shares", "line"),
    [
        ({"a": None}, "the CPU time of other processes is unknown"),
        ({"a": 0, "b": 0.05}, "undisturbed: other processes took at most 5.0 % of the CPU time"),
        (
            {"a": 0.051, "b": 0, "c": 0.5},
            "DISTURBED: other processes took more than 5.0 % of the CPU time in: "
            "a (5.1 %); c (50.0 %)",
        ),
    ],
)
def test_one_row_disturbs_a_run(shares: dict, line: str) -> None:
    """Goal: the reader learns which rows to measure again. How: a table."""
    assert verdict(shares) == line


@pytest.mark.parametrize(("share", "is_marked"), [(None, False), (0.01, False), (0.2, True)])
def test_a_picture_names_a_disturbance(share: float | None, is_marked: bool) -> None:
    """Goal: a published plot does not hide other load. How: the caption for one row."""
    assert other_load.marked("Xeon", {"row": share}).startswith("DISTURBED") == is_marked
