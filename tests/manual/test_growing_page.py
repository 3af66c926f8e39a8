"""The walk of the guide from one node to three, and the replacement of two, under load."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.manual.pages import (
    Paste,
    Shell,
    clone,
    manual_page,
    pastes,
    perform,
    with_ports,
)
from tests.ports import free_ports
from tests.process.counting_load import CountingLoad
from tests.process.node_processes import HOST, eventually

NODES = 5
BASES = (11000, 12000, 13000, 14000)
TO_TWO_NODES = Paste(
    "restatectl nodes retire N4 --yes",
    "…\nWarning: the cluster stops while one of the remaining voters or log servers is down…\n"
    "…\n✅ N4 has been retired",
)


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
    assert Paste("restatectl status\nrestatectl logs list\n").only_reads
    assert not Paste("restatectl logs list\nrestatectl nodes remove --nodes N5 --yes\n").only_reads


def cluster_ports() -> dict[str, int]:
    """A free port for each port of the guide's cluster, and for the bases that it adds to."""
    first = free_ports(len(BASES) * NODES + 1)[0]
    free = {base: first + index * NODES for index, base in enumerate(BASES)}
    return {str(base + n): free[base] + n for base in BASES for n in range(NODES + 1)}


def is_trimmed(shell: Shell) -> bool:
    return Path(shell.paste("echo $PWD/node-1.log").strip()).read_text().count("log trimmed") >= 4


@pytest.mark.process
@pytest.mark.slow
def test_growing_and_shrinking(tmp_path: Path) -> None:
    """Goal: a new user can do what the page shows, and no call is lost or doubled. How: paste every
    block in one shell, and compare the output. Clients call all nodes meanwhile, and the first node
    has trimmed its logs before the others start. At the end, only two nodes remain.
    """
    ports = cluster_ports()
    walk = manual_page("cluster").partition("\n## Losing a node\n")[0] + manual_page("growing")
    first, *others = pastes(with_ports(walk, ports))
    nodes = [
        SimpleNamespace(
            admin=f"http://{HOST}:{ports['12000'] + number}",
            ingress=f"http://{HOST}:{ports['13000'] + number}",
        )
        for number in range(1, NODES + 1)
    ]
    load = CountingLoad(nodes[:1], clients=4)
    with clone(tmp_path, {"RESTATE_WORKER__TRIM_DELAY_INTERVAL": "1s"}) as shell:
        shell.paste(". .venv/bin/activate")
        perform(shell, first)
        load.start()
        try:
            eventually(lambda: is_trimmed(shell), 120, "all logs are trimmed")
            load.nodes = nodes
            for paste in (*others, TO_TWO_NODES):
                perform(shell, paste)
                load.wait_for_calls(10)
        finally:
            load.stop()
        load.nodes = nodes[1:2]
        assert load.counted() == load.called
