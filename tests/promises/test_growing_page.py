"""The walk of the cluster page, from one node to five and back, pasted as a reader would."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random

import pytest

from tests.process.node_processes import clean_environment
from tests.promises.pages import Paste, clone, free_base, pastes, perform, section
from tests.tidy.sources import ROOT

NODES = 5
BASES = ("11000", "12000", "13000")


def test_expected_lines_are_compared_where_it_matters() -> None:
    """Goal: the comparison can fail. How: outputs with relevant and irrelevant differences."""
    row = Paste("restatectl logs list", "…\n0     3    0_2  {node: 2}  N2:1  [N1, N2]")
    assert row.matches("Log chain v7\n0    41   0_9  {node: 2}  N1:4  [N1, N2] \n")
    assert not row.matches("0    41   0_9  {node: 1}  N1:4  [N1, N2]\n")
    assert not row.matches("0    41   0_9  {node: 2}  N1:4  [N1]\n")
    empty = Paste("restatectl status", "N5:1  node-5  …  Member  0  0")
    assert empty.matches("N5:3  node-5  12s  Member  0  0\n")
    assert not empty.matches("N5:3  node-5  12s  Member  1  0\n")


def test_only_blocks_that_look_are_repeated() -> None:
    """Goal: a command that changes the cluster is pasted once. How: blocks of both kinds."""
    assert Paste("restatectl status\nrestatectl logs list\n").only_looks
    assert not Paste("restatectl logs list\nrestatectl nodes remove --nodes N5 --yes\n").only_looks


@pytest.mark.process
@pytest.mark.slow
def test_growing_and_shrinking(tmp_path: Path) -> None:
    """Goal: a new user can do what the page shows. How: paste every block of both sections in one
    shell, on free ports, and compare the output."""
    clean_environment()
    page = (ROOT / "docs" / "cluster.md").read_text("utf-8")
    walk = section(page, "Growing a cluster") + section(page, "Shrinking a cluster")
    for shown in BASES:
        free = free_base(Random(), 1, NODES)
        walk = re.sub(rf"\b{shown}\b", str(free), walk)
        walk = re.sub(rf"\b{int(shown) + 1}\b", str(free + 1), walk)
    with clone(tmp_path) as shell:
        for paste in pastes(walk):
            perform(shell, paste)
