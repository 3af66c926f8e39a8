"""Frees the syntax trees before pytest's last garbage collections, which would scan them all."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.conventions.sources import forget


@pytest.fixture(scope="session", autouse=True)
def parsed_sources() -> Iterator[None]:
    yield
    forget()
