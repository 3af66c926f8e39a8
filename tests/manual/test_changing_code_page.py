"""The page about changing code: its commands at a real node, and its test."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from restate_node.types.execution.replays import InconclusiveReason, MismatchCause
from restate_node.types.execution.targets import TargetKind
from tests.conventions.sources import ROOT
from tests.manual.pages import SHOWN_WITHIN_S, pastes, perform, section, terminal, with_ports
from tests.ports import free_ports
from tests.process.node_processes import PROGRAMS, NodeProcess, eventually
from tests.testing.test_testing_page import ALONE, FILE, run

PAGE = (ROOT / "docs/building/changing-code.md").read_text("utf-8")


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path, "n1", ["default-num-partitions = 2"]).start()
    try:
        yield node.wait_ready()
    finally:
        node.kill()


@pytest.mark.slow
@pytest.mark.process
def test_the_walk(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: the check names three orders and runs no step, the same code breaks none, and they move
    and replay. How: paste the page, with the ids that the commands print.
    """
    own = dict(zip(("9080", "9081", "9082"), free_ports(3), strict=True))
    ports = {"9070": node.admin_port, "8080": node.ingress_port, **own}
    start, change, check, fix, listing, move, export = pastes(with_ports(PAGE, ports))
    variables = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "RESTATECTL_ADDRESS": node.address}
    with terminal(tmp_path, variables) as shell:
        orders = re.findall(r"inv_\w+", shell.paste(start.commands))
        assert len(orders) == 3
        perform(shell, change)

        def are_all_named() -> bool:
            return check.matches(shell.paste(check.commands))

        eventually(are_all_named, SHOWN_WITHIN_S, check.shown, [node])
        status = " > check.json; echo $?"
        assert shell.paste(f"{check.commands.strip()} --json{status}") == "1\n"
        [group] = json.loads((tmp_path / "check.json").read_text("utf-8"))["misfits"]
        assert sorted(group["ids"]) == sorted(orders)
        same = f"restatectl deployments check http://127.0.0.1:{own['9080']}"
        assert shell.paste(same + status) == "0\n"
        assert "3 fit, 0 do not" in (tmp_path / "check.json").read_text("utf-8")
        assert not re.search("^step ", (tmp_path / "screening.log").read_text("utf-8"), re.M)

        perform(shell, fix)
        old = re.findall(r"dp_\w+", perform(shell, listing))[0]
        moving = move.commands.replace("OLD", old)
        eventually(lambda: "1 left" in shell.paste(moving), SHOWN_WITHIN_S, "two moved", [node])
        printed = shell.paste(moving)
        assert move.matches(printed) and orders[0] in printed, printed
        shell.paste(export.commands.replace("ID", orders[2]))
    exported = json.loads((tmp_path / "order.journal").read_text("utf-8"))
    assert {*exported, "awaiting"} == names_in(section(PAGE, "The journal file"))
    [(name, text)] = FILE.findall(PAGE)
    (tmp_path / name).write_text(text, encoding="utf-8")
    assert "1 passed" in run(tmp_path, "-m", "pytest", "-q", name, *ALONE)


def names_in(text: str) -> set[str]:
    """The names in the first columns of tables."""
    return set(re.findall(r"`([\w-]+)`", " ".join(re.findall(r"^\| (`.*?) \|", text, re.M))))


def test_the_tables_are_complete() -> None:
    """Goal: the page names all causes and kinds of handlers. How: compare with the enums."""
    assert names_in(section(PAGE, "Results of a check")) >= {*MismatchCause, *InconclusiveReason}
    assert all(f"`{kind.name.lower()}`" in section(PAGE, "The journal file") for kind in TargetKind)
