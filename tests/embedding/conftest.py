"""The directories of tests with an embedded node."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.embedding.club_site import Club
from tests.embedding.embedded_nodes import end_node


@pytest.fixture
async def directory(tmp_path: Path) -> AsyncIterator[Path]:
    """Its node ends with the test."""
    yield tmp_path / "data"
    await end_node(tmp_path / "data")


@pytest.fixture
async def club(tmp_path: Path) -> AsyncIterator[Club]:
    """The Django site, with its tables and its release 0."""
    made = Club(tmp_path)
    (tmp_path / "events").touch()
    await made.manage(made.install(0), "migrate")
    yield made
    await end_node(made.data)


@pytest.fixture
def gate() -> Iterator[threading.Event]:
    """Steps wait for it, at most until the end of the test."""
    yield (event := threading.Event())
    event.set()
