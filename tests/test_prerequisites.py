"""A test that lacks a prerequisite says how to get it."""

from __future__ import annotations

import re
import sys

import pytest

from tests.prerequisites import PREREQUISITES, ROOT, Prerequisite, require


def test_a_missing_program(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the skip says how to get a program. How: one that exists, and one that does not."""
    for name in (sys.executable, "no-such-program"):
        monkeypatch.setitem(PREREQUISITES, name, Prerequisite(name, debian="its-package"))
    with pytest.raises(pytest.skip.Exception, match="needs no-such-program: install its-package"):
        require(sys.executable, "no-such-program")


def test_each_named_prerequisite_is_listed() -> None:
    """Goal: a misspelled name fails at once, also in a slow test. How: read all tests."""
    texts = [path.read_text("utf-8") for path in ROOT.glob("tests/*/**/*.py")]
    named = re.findall(r'mark\.needs\("(.+?)"\)', "".join(texts))
    assert {name for names in named for name in names.split('", "')} <= PREREQUISITES.keys()
