"""The tree must not contain unfinished work, or files without a purpose."""

from __future__ import annotations

import ast
import fnmatch
import os
import re
from functools import cache
from pathlib import Path

from tests.conventions.sources import GENERATED, ROOT, everything, functions, nodes, of_package

ONE_MACHINE = re.compile(
    r"(?<!benchmarks)/(wo" r"rk|ro" r"ot|ho" r"me|tm" r"p)/|\b(pk" r"ill|kill" r"all)\b"
)
TEXTS = ("*.py", "*.md", "*.toml", "*.proto", "Makefile")
SKIPPED = frozenset({".venv", ".git", "node_modules", "build", "dist", "cluster-data"})


@cache
def texts() -> dict[Path, list[str]]:
    """The lines of all that people wrote."""
    paths: list[Path] = []
    for directory, below, names in os.walk(ROOT):
        below[:] = [name for name in below if name not in SKIPPED]
        paths += [Path(directory, name) for kind in TEXTS for name in fnmatch.filter(names, kind)]
    return {
        path.relative_to(ROOT): path.read_text(encoding="utf-8").splitlines()
        for path in sorted(paths)
        if GENERATED not in path.parents
    }


def occurrences(pattern: re.Pattern[str]) -> list[str]:
    """Where the pattern occurs in what people wrote."""
    return [
        f"{path}:{number}"
        for path, lines in texts().items()
        for number, line in enumerate(lines, 1)
        if pattern.search(line)
    ]


def test_nothing_belongs_to_one_machine() -> None:
    """Goal: the tree works anywhere. How: look for absolute paths, and for killing by name."""
    assert occurrences(ONE_MACHINE) == []


def test_every_module_says_what_it_is() -> None:
    """Goal: a module starts with its purpose. How: docstring of every module that has code."""
    silent = [s.path for s in everything() if s.tree.body and not ast.get_docstring(s.tree)]
    assert silent == []


def test_every_test_says_its_goal_and_method() -> None:
    """Goal: a failure tells what is at stake. How: docstring of every test function."""
    silent = [
        f"{source.at(function)} {function.name}"
        for source in everything()
        if source.path.startswith("tests/") and source.path.rsplit("/", 1)[-1].startswith("test_")
        for function in functions(source.tree)
        if function.name.startswith("test_") and not ast.get_docstring(function)
    ]
    assert silent == []


def test_no_function_only_pretends() -> None:
    """Goal: no stub outside a Protocol. How: bodies of nothing but `...` or `pass`."""
    hollow = [
        f"{source.at(function)} {function.name}"
        for source in of_package()
        for function in functions(source.tree)
        if _is_hollow(function)
        if not any(function in c.body and _is_protocol(c) for c in nodes(source.tree, ast.ClassDef))
    ]
    assert hollow == []


def _is_protocol(owner: ast.ClassDef) -> bool:
    return any("Protocol" in ast.unparse(base) for base in owner.bases)


def _is_hollow(function: ast.FunctionDef | ast.AsyncFunctionDef) -> bool:
    """A deliberate nothing says so in its docstring; an overload and an abstract method may."""
    if len(function.body) > 1:
        return False
    marks = {ast.unparse(mark).rsplit(".", 1)[-1] for mark in function.decorator_list}
    only = function.body[-1]
    empty = isinstance(only, ast.Pass) or ast.unparse(only) == "..."
    return empty and not marks & {"overload", "abstractmethod"}
