"""A type checker sees through `task` and `delay`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.embedding.embedded_nodes import output_of

PROGRAM = """
# pyright: strict
from typing import assert_type
import restate_node

jobs = restate_node.Tasks("Jobs")

@jobs.task(retries=1)
def convert(document: int, dpi: int = 300) -> str: ...

@jobs.task
async def fetch(url: str) -> float: ...

async def main() -> None:
    assert_type(convert(1), str)
    assert_type(convert.using(after_s=1).delay(1, dpi=2).result(), str)
    assert_type(await fetch("a"), float)
    assert_type(await (await fetch.adelay("a")).aresult(), float)
    convert.delay("1")  # pyright: ignore[reportArgumentType]
    fetch.delay_on_commit()  # pyright: ignore[reportCallIssue]
    restate_node.embedded(jobs)
"""


@pytest.mark.slow
async def test_a_task_keeps_its_types(tmp_path: Path) -> None:
    """Goal: right calls pass, and wrong ones do not. How: each `ignore` must be needed."""
    program = tmp_path / "program.py"
    program.write_text(f"# pyright: reportUnnecessaryTypeIgnoreComment=true{PROGRAM}")
    code, output = await output_of("-m", "pyright", program)
    assert code == 0, output
