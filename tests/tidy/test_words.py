"""The tree must not contain unfinished work, catch-all modules, or files without a purpose."""

from __future__ import annotations

import ast
import fnmatch
import os
import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tests.tidy.sources import GENERATED, ROOT, everything, functions, nodes, of_package

DRAWERS = frozenset({"utils.py", "util.py", "helpers.py", "common.py", "misc.py"})
UNFINISHED = re.compile(r"\b(TO" r"DO|FIX" r"ME|XX" r"X|Not" r"ImplementedError)\b")
ONE_MACHINE = re.compile(r"/(wo" r"rk|ro" r"ot|ho" r"me|tm" r"p)/|\b(pk" r"ill|kill" r"all)\b")
WAY_OUT = re.compile(r"\btime\.sl" r"eep\(|pytest\.(mark\.)?(sk" r"ip|xf" r"ail)\b")
NO_ACTOR = re.compile(r"\b([Ww]ho" r"ever|(?<![-\"])[Nn]o" r"body|for e" r"ver)\b")
VAGUE = re.compile(r"(?i)(?<![a-z])(un)?to" r"ld(?![a-z])")
PLACE = re.compile(r"(?<![A-Za-z])(places?|PLACES?)(?![A-Za-z])|Places?(?![a-z])")
DIALECT = re.compile(
    r"(?i)(?<![\w.])(me"
    r"nd(s|ed|ing)?|mos"
    r"tly|some"
    r"body|sl"
    r"ips?(?!\", file=))\b"
    r"|\bsta"
    r"nds? (?!for\b|still\b)"
)
OTHER_MEANING = re.compile(r"\bli" r"fe: int\b|\bis_for" r"gotten\b")
OTHER_WORD = re.compile(
    r"(?i)(?<![a-z])(look(s|ed)?(?![a-z]|_up)|wish|backlog_(\w+_)?bytes|backlog_max)"
)
METHOD = re.compile(r"(?<!class )\bMeth" r"od:")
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


def test_nothing_is_left_to_do() -> None:
    """Goal: missing is honest, half done is not. How: look for the words in every text."""
    assert occurrences(UNFINISHED) == []


def test_nothing_belongs_to_one_machine() -> None:
    """Goal: the tree works anywhere. How: look for absolute paths, and for killing by name."""
    assert occurrences(ONE_MACHINE) == []


def test_no_test_waits_or_gives_up() -> None:
    """Goal: tests are quick and count. How: look for blocking sleeps and skipped tests."""
    files = [at.partition(":")[0] for at in occurrences(WAY_OUT) if at.startswith("tests/")]
    # Without a browser, which never happens in CI, and slow tests without their S3 servers.
    assert files == ["tests/page/conftest.py", "tests/runtime/contracts/s3_servers.py"]


def test_sentences_name_the_actor() -> None:
    """Goal: plain technical English. How: search for words that hide who acts, instead of naming
    the caller, the leader, the log server.
    """
    assert occurrences(NO_ACTOR) == []


def test_no_word_stands_for_anything() -> None:
    """Goal: a name says what its value is. How: search for the past of "tell", which fits a header,
    a count and an answer alike.
    """
    assert occurrences(VAGUE) == []


def test_no_dialect() -> None:
    """Goal: the usual words: fix, usually, mistake, appears. How: search for their rare twins. One
    released log event keeps its word.
    """
    assert occurrences(DIALECT) == []


def test_no_class_name_has_more_than_three_meanings() -> None:
    """Goal: a name leads the reader to its class. How: count classes, private ones too."""
    names = Counter(
        node.name.lstrip("_")
        for source in of_package()
        for node in nodes(source.tree, ast.ClassDef)
    )
    assert {name: count for name, count in names.items() if count > 3} == {}


def test_place_is_only_a_verb() -> None:
    """Goal: to place is to choose nodes. A thing is a slot, a position, an address or a
    destination. How: in the package, only functions and `CannotPlace` have the word in their names.
    """
    nouns = {
        f"{source.path} {name}"
        for source in of_package()
        for name in _names_of_things(source.tree)
        if PLACE.search(name) and name != "CannotPlace"
    }
    assert nouns == set()


def test_a_life_is_no_number_and_forgotten_is_no_state() -> None:
    """Goal: a life is one run of something, and what is forgotten is gone. How: no field or
    argument `life` is an integer, and nothing that still exists can be asked if it is forgotten.
    """
    assert occurrences(OTHER_MEANING) == []


def test_names_say_poll_and_options() -> None:
    """Goal: the usual words, each with one meaning. How: names in the package do not say "look"
    for a poll, "wish" for an option or a request, or "backlog" for unsent bytes.
    """
    found = {
        f"{source.path} {name}"
        for source in of_package()
        for name in (*_names_of_things(source.tree), *(f.name for f in functions(source.tree)))
        if OTHER_WORD.search(name) and (name, source.layer) != ("BACKLOG_BYTES_MAX", "roles")
    }
    assert found == set()


def test_tests_say_how() -> None:
    """Goal: one word introduces the method of a test. How: search for the other."""
    assert [at for at in occurrences(METHOD) if at.startswith("tests/")] == []


def _names_of_things(tree: ast.AST) -> Iterator[str]:
    """The names of classes, arguments, and of variables and attributes that get a value."""
    for node in nodes(tree, ast.ClassDef, ast.arg, ast.Name, ast.Attribute):
        match node:
            case ast.ClassDef(name) | ast.arg(name) | ast.Name(name, ast.Store()):
                yield name
            case ast.Attribute(_, name, ast.Store()):
                yield name
            case _:
                pass


def test_no_drawers_for_anything() -> None:
    """Goal: every module is a noun. How: names of files."""
    assert [s.path for s in everything() if s.path.rsplit("/", 1)[-1] in DRAWERS] == []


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
