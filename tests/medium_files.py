"""A plugin of pytest: a run of the medium tests imports only the files that name the marker.

Three of four files have no medium test, and each worker of pytest would collect them all.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

ONLY_MEDIUM: Final = "medium and not slow"
"""The selection of `make test-medium`."""


def _names_the_marker(path: Path) -> bool:
    return "mark.medium" in path.read_text("utf-8")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    applies = config.getoption("markexpr") == ONLY_MEDIUM and collection_path.match("test_*.py")
    return True if applies and not _names_the_marker(collection_path) else None


@pytest.hookimpl(tryfirst=True)  # Before pytest deselects by marker.
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Fail if a test has its marker from another file, because no target of make would run it."""
    for path in sorted({item.path for item in items if item.get_closest_marker("medium")}):
        if not _names_the_marker(path):
            raise pytest.UsageError(f"{path} has medium tests: write `pytest.mark.medium` in it")
