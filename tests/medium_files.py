"""A plugin of pytest that keeps the run of the medium tests short.

That run imports only the files that name the marker: three of four files have no medium test, and
each worker of pytest would collect them all. The marker `slow_after` limits the cases of a test.
"""

from __future__ import annotations

from collections import Counter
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


def _mark_later_cases(items: list[pytest.Item]) -> None:
    """Mark the cases of a test with `slow_after(count)` as slow, except for the first `count`."""
    seen = Counter[str]()
    for item in items:
        if (limit := item.get_closest_marker("slow_after")) and not item.get_closest_marker("slow"):
            test = item.nodeid.partition("[")[0]
            seen[test] += 1
            if seen[test] > limit.args[0]:
                item.add_marker(pytest.mark.slow)


@pytest.hookimpl(tryfirst=True)  # Before pytest deselects by marker.
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Fail if a test has its marker from another file, because no target of make would run it."""
    _mark_later_cases(items)
    for path in sorted({item.path for item in items if item.get_closest_marker("medium")}):
        if not _names_the_marker(path):
            raise pytest.UsageError(f"{path} has medium tests: write `pytest.mark.medium` in it")
