"""The first task of the manual works as written."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.embedding.embedded_nodes import ROOT, end_node, output_of

PAGE = (ROOT / "docs/guide/background-jobs.md").read_text("utf-8")
FIRST_TASK = PAGE.split("```python\n")[1].split("```")[0]


@pytest.mark.medium
@pytest.mark.process
async def test_the_first_task(tmp_path: Path) -> None:
    """Goal: at most ten lines print the job's result. How: run the block."""
    (tmp_path / "convert.py").write_text(FIRST_TASK)
    try:
        assert await output_of("convert.py", cwd=tmp_path) == (0, "7 at 150 dpi\n")
    finally:
        await end_node(tmp_path / "jobs-data")
    assert len(list(filter(None, FIRST_TASK.splitlines()))) <= 10
