"""The data directory of a test with an embedded node."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.embedding.embedded_nodes import end_node


@pytest.fixture
async def directory(tmp_path: Path) -> AsyncIterator[Path]:
    """Its node ends with the test."""
    yield tmp_path / "data"
    await end_node(tmp_path / "data")
