"""GitHub accepts the workflow."""

from __future__ import annotations

import subprocess

import pytest

from tests.prerequisites import ROOT


@pytest.mark.slow
@pytest.mark.needs("actionlint")
def test_the_workflow_is_valid() -> None:
    """Goal: a mistake shows before the push. How: `actionlint`."""
    assert subprocess.call(["actionlint", ".github/workflows/tests.yml"], cwd=ROOT) == 0
