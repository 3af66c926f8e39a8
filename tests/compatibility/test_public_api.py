"""Programs written against the last release keep working: the names of its manual stay."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compatibility.public_api import public_api

RECORDED = Path(__file__).with_name("public_api_0.15.0.txt")
REMOVED = ["restatectl invocations restart: --from"]
"""On purpose. The changelog has the step for each."""


@pytest.mark.medium
@pytest.mark.process
def test_the_public_api_of_the_last_release_is_there() -> None:
    """Goal: a removal fails here. How: compare today's names with the recorded ones."""
    today, missing = public_api(), []
    for line in RECORDED.read_text("utf-8").splitlines():
        owner, _, names = line.partition(" =")
        missing += [owner] * (owner not in today)
        missing += [f"{owner}: {name}" for name in set(names.split()) - today.get(owner, set())]
    assert "--dry-run" in today["restatectl invocations purge"]
    assert missing == REMOVED
