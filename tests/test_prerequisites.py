"""A green run in the CI has skipped no test for a missing prerequisite."""

from __future__ import annotations

import re
import sys

import pytest

from tests import prerequisites
from tests.prerequisites import PREREQUISITES, ROOT, Prerequisite, require


@pytest.mark.parametrize(
    ("is_ci", "outcome"), [(False, pytest.skip.Exception), (True, pytest.fail.Exception)]
)
def test_a_missing_program(monkeypatch: pytest.MonkeyPatch, is_ci: bool, outcome: type) -> None:
    """Goal: the CI fails, and others learn how to get it. How: one that exists, and one not."""
    monkeypatch.setattr(prerequisites, "IS_CI", is_ci)
    for name in (sys.executable, "no-such-program"):
        monkeypatch.setitem(PREREQUISITES, name, Prerequisite(name, debian="its-package"))
    with pytest.raises(BaseException, match="needs no-such-program: install its-package") as raised:
        require(sys.executable, "no-such-program")
    assert raised.type is outcome


def test_only_the_list_decides() -> None:
    """Goal: no test skips itself for a program, or names an unknown one. How: read all tests."""
    own_skip = re.compile(r"skipif\([^@]{0,80}(which|system|find_spec|geteuid)\(")
    texts = {path: path.read_text("utf-8") for path in ROOT.glob("tests/*/**/*.py")}
    assert [path for path, text in texts.items() if own_skip.search(text)] == []
    named = re.findall(r'mark\.needs\("(.+?)"\)', "".join(texts.values()))
    assert {name for names in named for name in names.split('", "')} <= PREREQUISITES.keys()
