"""Programs written against a release keep working: nothing of its public API is removed."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.promises.public_api import public_api

RECORDED = sorted(Path(__file__).parent.glob("public_api_*.txt"))


@pytest.mark.medium
@pytest.mark.process
def test_the_public_api_of_each_release_is_there() -> None:
    """Goal: a removal fails here. How: compare today's names with the recorded ones."""
    today, missing = public_api(), []
    for line in (line for file in RECORDED for line in file.read_text("utf-8").splitlines()):
        owner, _, names = line.partition(" =")
        missing += [owner] * (owner not in today)
        missing += [f"{owner}: {name}" for name in set(names.split()) - today.get(owner, set())]
    assert "--dry-run" in today["restatectl invocations purge"]
    assert RECORDED and missing == []
