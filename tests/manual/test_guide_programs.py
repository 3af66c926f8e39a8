"""The pages of the guide that start programs, followed from top to bottom."""

from __future__ import annotations

import asyncio
import re
import shutil
import sys
from itertools import pairwise
from pathlib import Path

import pytest

from restate_node.runtime.manual import topics
from tests.conventions.sources import ROOT
from tests.embedding.embedded_nodes import end_node
from tests.manual.pages import FILE, manual_page, pastes, perform, section, terminal, with_ports
from tests.manual.test_growing_page import cluster_ports
from tests.ports import free_ports

GUIDE = re.findall(r"\]\(guide/(.+?)\.md\)", section(manual_page("README"), "Guide"))
AS_A_READER = {
    "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    "PYTEST_PLUGINS": "restate_node.testing.plugin",
    "PYTEST_ADDOPTS": "",
}
"""A reader's pytest has only the plugin of restate-node."""


def test_each_page_leads_to_the_next() -> None:
    """Goal: the links at the ends of the pages follow the index. How: read the last lines."""
    assert GUIDE[0] == "install"
    for page, following in pairwise(GUIDE):
        assert manual_page(page).endswith(f"]({following}.md).\n")


def after_the_installation(directory: Path) -> None:
    """Make the directory a clone in which the first page was followed."""
    shutil.copy(ROOT / "pyproject.toml", directory)
    (directory / ".venv").symlink_to(sys.prefix)


@pytest.mark.medium
def test_the_tests_of_the_guide_run_in_the_clone(tmp_path: Path) -> None:
    """Goal: the clone's settings for pytest do not reach the reader's tests. How: save the files of
    the first pages, and run pytest without the plugins of the development.
    """
    after_the_installation(tmp_path)
    first, testing = manual_page("tutorial"), manual_page("testing")
    with terminal(tmp_path, AS_A_READER) as shell:
        shell.paste(f". .venv/bin/activate\n{pastes(first)[0].commands}")
        shop = Path(shell.paste("pwd").strip())
        for name, code in FILE.findall(first + testing.partition("\n## ")[0]):
            (shop / name).write_text(code, "utf-8")
        assert "2 passed" in perform(shell, pastes(testing)[0])


@pytest.mark.process
@pytest.mark.slow
def test_the_whole_guide(tmp_path: Path) -> None:
    """Goal: a reader gets from the first step to a restored cluster, and the purchase before the
    restore is charged once. How: follow all pages after the installation, in one shell.
    """
    after_the_installation(tmp_path)
    text = "".join(map(manual_page, GUIDE[1:]))
    text = text.replace(section(manual_page("cluster"), "Three machines"), "")
    printed = follow(with_ports(text, cluster_ports()), tmp_path)
    (released,) = (output for output in printed if "The cluster is released" in output)
    assert released.endswith('"done"\n7 at 300 dpi\n1\n')


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("topic", ["embedded/in-fastapi", "workers/a-first-worker"])
def test_a_reader_sees_what_the_page_shows(tmp_path: Path, topic: str) -> None:
    """Goal: the section works as written. How: follow it."""
    assert follow(topics()[topic].text, tmp_path)


def follow(text: str, directory: Path) -> list[str]:
    """Save each file of the text, and paste the commands between them. Returns their outputs."""
    node, admin, ingress, workers, web = free_ports(5)
    text = with_ports(text, {"9070": admin, "8080": ingress, "9072": workers, "8000": web})
    variables = {
        **AS_A_READER,
        "RESTATE_BIND_PORT": str(node),
        "RESTATE_ADMIN__BIND_PORT": str(admin),
        "RESTATE_INGRESS__BIND_PORT": str(ingress),
        "RESTATECTL_ADDRESS": f"http://127.0.0.1:{node}",
    }
    introduction, *parts = FILE.split(text)
    try:
        with terminal(directory, variables) as shell:
            shell.paste(f"PATH={Path(sys.executable).parent}:$PATH")
            printed = [perform(shell, paste) for paste in pastes(introduction)]
            directory = Path(shell.paste("pwd").strip())
            for name, code, after in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
                (directory / name).write_text(code, "utf-8")
                printed += [perform(shell, paste) for paste in pastes(after)]
            return printed
    finally:
        for name in ("restate-data", "jobs-data"):
            asyncio.run(end_node(directory / name))
