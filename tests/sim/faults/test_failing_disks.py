"""Clusters in which one disk hangs or is slow, and nothing else is wrong."""

from __future__ import annotations

import pytest

from restate_node.sim.__main__ import failure_text
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.faults.disks import FailingDisk, HungDisk, SlowDisk
from restate_node.sim.run import Report, RunOptions, run_seed
from restate_node.sim.workloads import failing_disk
from restate_node.sim.world import WorldOptions

SUNNY = FaultBudget(1.0, 0, 0, down_seconds_max=1.0)
SECONDS = failing_disk.FAULT_SECONDS
HUNG = HungDisk(0, "n1", SECONDS)
"""The first node is the controller, and leads the metadata store and one of three partitions."""


def run_with(fault: FailingDisk, monkeypatch, mutant: str | None = None) -> Report:
    monkeypatch.setattr(failing_disk, "PROBABILITY", 1.0)
    monkeypatch.setattr("restate_node.sim.run.draw_failing_disk", lambda *_: fault)
    return run_seed(RunOptions(1, mutant, WorldOptions(partitions=3), SUNNY))


@pytest.mark.slow
@pytest.mark.parametrize("fault", [HUNG, SlowDisk(0, "n1", 0.4, SECONDS)], ids=str)
def test_all_leaders_leave(fault: FailingDisk, monkeypatch) -> None:
    """Goal: calls go on, and the node returns by itself. How: the checker V6."""
    report = run_with(fault, monkeypatch)
    assert report.is_green, failure_text(report)


@pytest.mark.slow
@pytest.mark.parametrize("mutant", ["alive-is-enough", "successor-only-in-log"])
def test_leaders_that_stay_are_found(mutant: str, monkeypatch) -> None:
    """Goal: the checker can fail. How: the same run with a planted bug."""
    findings = run_with(HUNG, monkeypatch, mutant).findings
    assert any(finding.startswith("V6 violated") for finding in findings)
