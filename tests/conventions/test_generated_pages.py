"""The generated pages of the manual are current, and have every invariant that docstrings name."""

from __future__ import annotations

import re

import pytest

from docs.generate import DOCS, pages
from restate_node.sim.checkers.catalog import CHECKERS
from tests.conventions.sources import of_package

PAGES = pages()
NAMED = re.compile(r"\((?:invariant )?([A-Z][0-9]{1,2})\)")


@pytest.mark.parametrize("name", sorted(PAGES))
def test_pages_are_current(name: str) -> None:
    """Goal: the manual says what the code does. How: make the page again and compare."""
    text = (DOCS / name).read_text(encoding="utf-8")
    assert text == PAGES[name], "run `make config`"


def test_named_invariants_are_listed() -> None:
    """Goal: a code in a docstring leads to its sentence. How: search the package for codes."""
    listed = {checker.name for checker in CHECKERS}
    named = {code for source in of_package() for code in NAMED.findall(source.text)}
    assert named and sorted(named - listed) == []
