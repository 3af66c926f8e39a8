"""`restatectl docs`, and the topics that the product names."""

from __future__ import annotations

import ast
import json
import re

import pytest

from restate_node.protocol.diagnosis.catalog import FindingCode
from restate_node.roles.admin.ui.static_files import STATIC
from restate_node.runtime.manual import find, page_files, sections, topics
from tests.conventions.sources import ROOT, of_package
from tests.tools.ctl.ctl_operable import Ctl, ctl

assert ctl  # a fixture


def test_each_named_topic_exists() -> None:
    """Goal: a renamed page or heading breaks no message or link. How: search the sources for the
    command and for the page's function, and add the section of each finding.
    """
    python = "\n".join(source.text for source in of_package())
    named = set(re.findall(r"restatectl docs ([a-z][\w/-]*\w)(?![\w/-])", python))
    scripts = "\n".join(path.read_text("utf-8") for path in STATIC.rglob("*.js"))
    links = re.findall(r'(?:toManual|manualView)\("([\w-]+)"(?:, "([\w-]+)")?', scripts)
    named |= {"/".join(filter(None, link)) for link in links}
    assert {"README", "findings", "findings/no-answer"} <= named
    named |= {f"findings/{code.text}" for code in FindingCode}
    assert sorted(named - topics().keys()) == []


def test_no_text_names_a_file_of_the_clone() -> None:
    """Goal: users have what a message names, and so do readers of a docstring. How: only docstrings
    have the path of a page, and that page exists.
    """
    for source in of_package():
        if paths := re.findall(r"\bdocs/[\w/-]+\.md", source.text):
            assert all((ROOT / path).exists() for path in paths), source.path
            nodes = list(ast.walk(source.tree))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            texts = [n.value for n in nodes if isinstance(n, ast.Constant) and n not in docstrings]
            assert not re.search(r"docs/[\w/-]+\.md", str(texts)), source.path


def test_a_section_ends_at_the_next_of_its_level() -> None:
    """Goal: it has its subsections, and a comment in code is no heading. How: a small page."""
    page = "# A\n\n## `b`, c\n```sh\n# no\n```\n### D\nd\n\n## E\n"
    found = {section.anchor: section.text for section in sections(page)}
    assert list(found) == ["a", "b-c", "d", "e"]
    assert (found["a"], found["b-c"]) == (page.rstrip(), "## `b`, c\n```sh\n# no\n```\n### D\nd")


@pytest.mark.parametrize(
    "topic",
    [
        "findings/not-joined",
        "reference/findings.md#not-joined",
        "not-joined",
        "docs/reference/findings.md#not-joined",
    ],
)
def test_a_section_is_printed(ctl: Ctl, topic: str) -> None:
    """Goal: each spelling prints that section alone, with topics for links. How: no cluster."""
    printed = ctl("docs", topic).stdout
    assert re.findall(r"(?m)^#.*", printed) == ["## not-joined"]
    linked = re.findall(r"\]\((.+?)\)", printed)
    assert linked and set(linked) <= topics().keys()


def test_printed_links_need_no_clone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: each link of the installed manual leads to a topic or to the web, and other files are
    named by their paths. How: print all pages.
    """
    known = topics()
    monkeypatch.setattr("restate_node.runtime.manual.topics", lambda: known)
    printed = "\n".join(find(page)[1] for page in page_files())
    assert sorted(set(re.findall(r"\]\((?!https?:)(.+?)\)", printed)) - known.keys()) == []
    paths = re.findall(r"\(`(\S+)` in the repository\)", printed)
    assert "config/prometheus/alerts.yml" in paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_pages_are_listed_and_suggested(ctl: Ctl) -> None:
    """Goal: a user finds the topic. How: give none, a misspelt one, and a path."""
    assert [page["topic"] for page in json.loads(ctl("docs", "--json").stdout)] == [*page_files()]
    assert "try troubleshooting" in ctl("docs", "trubleshooting").stderr
    assert "has no topic" in ctl("docs", "../README").stderr
