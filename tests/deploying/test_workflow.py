"""GitHub accepts the workflow, and its nightly jobs leave nothing out."""

from __future__ import annotations

import subprocess

import pytest
import yaml

from tests.long_run import all_steps
from tests.prerequisites import ROOT


@pytest.mark.slow
@pytest.mark.needs("actionlint")
def test_the_workflow_is_valid() -> None:
    """Goal: a mistake shows before the push. How: `actionlint`."""
    assert subprocess.call(["actionlint", ".github/workflows/tests.yml"], cwd=ROOT) == 0


def test_one_nightly_job_runs_each_long_step() -> None:
    """Goal: a new kind of step cannot miss the nightly run. How: match names with the matrix."""
    workflow = yaml.safe_load((ROOT / ".github/workflows/tests.yml").read_text("utf-8"))
    prefixes = workflow["jobs"]["test-long"]["strategy"]["matrix"]["only"]
    jobs = {step: sum(map(step.startswith, prefixes)) for step in all_steps(seeds=1, minutes=1)}
    assert jobs == dict.fromkeys(jobs, 1)
