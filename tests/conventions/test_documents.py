"""Everything that the documents name exists: targets, modules, files, headings, options."""

from __future__ import annotations

import os
import re
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pytest
from typer.testing import CliRunner

from restate_node.node.config.keys import known_keys, known_tables
from restate_node.runtime import manual
from restate_node.runtime.task_center import TaskKind
from restate_node.tools.ctl.app import build_app
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import walk
from tests.conventions.sources import ROOT

FOLDERS = ("", "docs/", "docs/contributing/", "docker/", "examples/")
FOLDERS += tuple(f"docs/{folder}/" for folder in manual.FOLDERS)
FOLDERS += ("benchmarks/", "config/", "tests/")
DOCUMENTS = [
    f"{folder}{path.name}" for folder in FOLDERS for path in sorted((ROOT / folder).glob("*.md"))
]
TABLES = ("admin", "bifrost", "ingress", "log-server", "metadata-client", "networking", "worker")
TARGET = re.compile(r"^([a-z][a-z-]*):", re.MULTILINE)
COMMAND = re.compile(r"```(?:sh|console)\n.*?```|`[^`\n]*`", re.DOTALL)
PASTED = re.compile(r"^ *```sh\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
NO_COMMAND = re.compile(
    r"^ *[$>] |(?:^| )#|…|(?<!\$)!|curl.* --(?:json|fail-with-body|retry-all-errors)", re.MULTILINE
)
"""Prompts, comments (zsh does not know them at a prompt), left out text, history, new options."""


def commands(document: str) -> str:
    """All that a document shows as code."""
    return "\n".join(COMMAND.findall((ROOT / document).read_text(encoding="utf-8")))


@pytest.mark.parametrize("document", DOCUMENTS)
def test_targets_exist(document: str) -> None:
    """Goal: every `make x` works. How: targets named in the documents against the Makefile."""
    targets = set(TARGET.findall((ROOT / "Makefile").read_text(encoding="utf-8")))
    assert set(re.findall(r"\bmake ([a-z][a-z-]*)", commands(document))) <= targets


@pytest.mark.parametrize("document", DOCUMENTS)
def test_modules_exist(document: str) -> None:
    """Goal: every `python -m x` starts something. How: look for the modules."""
    named = set(re.findall(r"-m ((?:restate_node|benchmarks)[\w.]*)", commands(document)))
    assert [name for name in sorted(named) if not _can_start(name)] == []


@pytest.mark.parametrize("document", DOCUMENTS)
def test_links_lead_somewhere(document: str) -> None:
    """Goal: no dead link inside the project. How: relative links and paths in code."""
    text = (ROOT / document).read_text(encoding="utf-8")
    links = set(re.findall(r"\]\((?!https?:|#)([^)#]+)", text))
    links = {os.path.normpath((Path(document).parent / link).as_posix()) for link in links}
    paths = set(re.findall(r"`((?:restate_node|tests|config|protos|benchmarks)/[\w./-]*)`", text))
    assert [name for name in sorted(links | paths) if not _exists(name)] == []


@pytest.mark.parametrize("document", DOCUMENTS)
def test_headings_exist(document: str) -> None:
    """Goal: a link leads to its section. How: anchors against the headings of the other page."""
    text = (ROOT / document).read_text(encoding="utf-8")
    missing = [
        f"{page}#{anchor}"
        for page, anchor in re.findall(r"\]\((?!https?:)([^)#]*)#([^)]+)\)", text)
        if anchor not in _anchors((ROOT / document).parent / page if page else ROOT / document)
    ]
    assert missing == []


@pytest.mark.parametrize("document", DOCUMENTS)
def test_commands_can_be_pasted(document: str) -> None:
    """Goal: blocks of commands work when they are pasted. How: look for what breaks them."""
    blocks = PASTED.findall((ROOT / document).read_text(encoding="utf-8"))
    assert [found for block in blocks for found in NO_COMMAND.findall(block)] == []


@cache
def has_help(command: str) -> bool:
    return CliRunner().invoke(build_app(), [*command.split(), "--help"]).exit_code == 0


@pytest.mark.parametrize("document", DOCUMENTS)
def test_restatectl_knows_its_commands(document: str) -> None:
    """Goal: every documented restatectl command exists. How: ask each one for its help."""
    lines = re.findall(r"restatectl ((?:[a-z][a-z-]* ?)+)", commands(document))
    assert [line for line in sorted(set(lines)) if not has_help(line.strip())] == []


@pytest.mark.parametrize("document", DOCUMENTS)
def test_options_exist(document: str) -> None:
    """Goal: no reader sets an option that is not there. How: names with the shape of a key."""
    text = (ROOT / document).read_text(encoding="utf-8")
    named = set(re.findall(rf"`((?:(?:{'|'.join(TABLES)})\.|default-)[a-z0-9.-]+)", text))
    assert sorted(named - known_keys() - known_tables()) == []


def test_each_page_is_in_the_index() -> None:
    """Goal: readers find every page. How: the files against the links of the index."""
    index = (ROOT / "docs/README.md").read_text(encoding="utf-8")
    pages = {page.removeprefix("docs/") for page in DOCUMENTS if page.startswith("docs/")}
    pages -= {"README.md"}
    assert sorted(page for page in pages if f"]({page})" not in index) == []


def test_no_two_pages_have_one_name() -> None:
    """Goal: each page of the manual is a topic. How: count the files in its folders."""
    files = [path for folder in manual.FOLDERS for path in (ROOT / "docs" / folder).glob("*.md")]
    assert len({path.stem for path in files}) == len(files)


def test_stages_are_those_of_the_task_center() -> None:
    """Goal: the order of shutdown in the code map is the one of the code. How: compare."""
    text = (ROOT / "docs/contributing/code-map.md").read_text(encoding="utf-8")
    table = re.findall(r"^\| (-?\d+) \| `([A-Z_]+)` \| ([a-z ]+?) \|", text, re.MULTILINE)
    kinds = [(str(kind.stage), kind.name, kind.on_failure.value) for kind in TaskKind]
    assert table == kinds


def test_headline_figures_are_those_of_the_benchmarks() -> None:
    """Goal: a figure that was measured again is new in both places. How: compare the numbers."""
    readme, benchmarks = (
        (ROOT / page).read_text(encoding="utf-8")
        for page in ("README.md", "docs/reference/benchmarks.md")
    )
    table = readme.split("| what | measured |", 1)[1].split("\n\n", 1)[0]
    cells = [cell for row in table.splitlines()[2:] for cell in row.split("|")[2:]]
    figures = re.findall(r"\d[\d.,]*\d", " ".join(cells))
    assert figures
    figures += re.findall(r"^client, 64 in flight +([\d,]+)$", readme, re.MULTILINE)
    stated = re.findall(r"\| ([\d.,]+)(?= )|takes ([\d.]+) times", benchmarks)
    assert set(figures) - {cell or ratio for cell, ratio in stated} == set()


def test_every_option_is_described() -> None:
    """Goal: users need not read code to set an option. How: a sentence and a kind for each."""
    silent = [name for name, about, _ in walk(NodeOptions()) if not about.documentation.strip()]
    assert silent == []


def test_no_key_has_the_unit_or_the_suffix_of_its_field() -> None:
    """Goal: a bound such as `wait_ms_max` gets a key for users, with `key=`. How: all keys."""
    assert [key for key in sorted(known_keys()) if re.search(r"-ms\b|-max$", key)] == []


def _can_start(module: str) -> bool:
    found = find_spec(module)
    if found is None or not found.submodule_search_locations:
        return found is not None
    return find_spec(f"{module}.__main__") is not None


def _anchors(page: Path) -> set[str]:
    """The anchors that a renderer makes of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def _exists(name: str) -> bool:
    return (ROOT / name).exists() or Path(f"{ROOT / name}.py").exists()
