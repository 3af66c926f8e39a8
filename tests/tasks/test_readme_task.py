"""The task of the README works as written."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.embedding.embedded_nodes import ROOT, end_node, output_of


@pytest.mark.medium
@pytest.mark.process
async def test_the_task_of_the_readme(tmp_path: Path) -> None:
    """Goal: at most ten lines print the job's result. How: run the block."""
    code = (ROOT / "README.md").read_text("utf-8").split("```python\n")[1].split("```")[0]
    (tmp_path / "convert.py").write_text(code)
    try:
        assert await output_of("convert.py", cwd=tmp_path) == (0, "7 at 150 dpi\n")
    finally:
        await end_node(tmp_path / "restate-data")
    assert len(list(filter(None, code.splitlines()))) <= 10
