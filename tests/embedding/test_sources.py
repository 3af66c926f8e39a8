"""Which files make the version of an application."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from importlib import import_module, invalidate_caches
from pathlib import Path

import pytest

from restate_node.application.sources import Sources

JOBS = """
import restate
RATE = 2
jobs = restate.Service("Jobs")

@jobs.handler()
async def price(ctx):
    import late_rules
    return RATE * 5

app = restate.app([jobs])
"""


@pytest.fixture
def sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], Sources]]:
    for name in ("late_rules.py", "unrelated_script.py", "priced/more.py", "priced/test_it.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("")
    (tmp_path / "priced/jobs.py").write_text(JOBS)
    monkeypatch.setattr(
        sys, "path", [str(tmp_path), *(p for p in sys.path if "-packages" in p or "/lib/" in p)]
    )
    invalidate_caches()
    app = import_module("priced.jobs").app
    yield lambda: Sources(app)
    del sys.modules["priced"], sys.modules["priced.jobs"]


@pytest.mark.parametrize(
    ("name", "counts"),
    [
        ("late_rules.py", True),
        ("priced/more.py", True),
        ("unrelated_script.py", False),
        ("priced/test_it.py", False),
    ],
)
def test_what_may_be_imported_counts(
    sources: Callable[[], Sources], tmp_path: Path, name: str, counts: bool
) -> None:
    """Goal: and nothing else. How: change one file that is not loaded."""
    before, _ = sources().version()
    (tmp_path / name).write_text("CHANGED = 1")
    after, outdated = sources().version()
    assert (after != before, outdated) == (counts, [])


@pytest.mark.parametrize(("old", "new"), [("RATE * 5", "RATE * 6"), ("RATE = 2", "RATE = 3")])
def test_a_file_that_is_newer_than_its_module(
    sources: Callable[[], Sources], tmp_path: Path, old: str, new: str
) -> None:
    """Goal: a preloaded worker does not claim the next release. How: replace a loaded file."""
    (tmp_path / "priced/jobs.py").write_text(JOBS.replace(old, new))
    assert sources().version()[1] == ["priced/jobs.py"]


def test_handlers_without_a_file() -> None:
    """Goal: an edited cell of a notebook is other code. How: run one three times."""

    def version_of(cell: str) -> str:
        exec(cell, names := {"__name__": "notebook"})
        return Sources(names["app"]).version()[0]

    assert version_of(JOBS) == version_of(JOBS) != version_of(JOBS.replace("* 5", "* 6"))
