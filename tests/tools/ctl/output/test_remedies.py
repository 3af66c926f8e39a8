"""The commands that `doctor` advises."""

from __future__ import annotations

import ast
import shlex
from collections.abc import Iterator
from typing import Any

import pytest
from typer.main import get_command

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.tools.ctl.app import build_app
from restate_node.tools.ctl.groups import PrefixGroup
from restate_node.tools.ctl.output.findings import for_directory
from tests.conventions.sources import ROOT
from tests.protocol.diagnosis.test_evaluation import TABLE, changed


def _texts(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "1" for part in node.values)
    elif isinstance(node, ast.Constant):
        yield str(node.value)
    else:
        yield from (text for child in ast.iter_child_nodes(node) for text in _texts(child))


def remedy_commands() -> list[str]:
    """All in the source of the rules, with 1 for each value. Also those of rare branches."""
    files = (ROOT / "restate_node/protocol/diagnosis").glob("*.py")
    texts = {text for file in files for text in _texts(ast.parse(file.read_text()))}
    return sorted(text for text in texts if text.startswith("restatectl "))


@pytest.mark.medium
def test_each_remedy_is_a_command_of_this_installation() -> None:
    """Goal: also for a node without a port. How: parse those of all kinds of finding."""
    diagnoses = [for_directory(judge(changed(changes)), "my data") for changes, *_ in TABLE]
    lines = {finding.remedy.command for one in diagnoses for finding in one.findings}
    root = get_command(build_app())
    assert [line for line in lines if not line.startswith("restatectl ")] == []
    for line in lines:
        assert ("--data-dir 'my data'" in line) != ("--address" in line)
    for line in (*lines, *remedy_commands()):
        command: Any = root
        words = shlex.split(line.replace("--data-dir 'my data'", ""))[1:]
        while words and isinstance(command, PrefixGroup):
            _, command, words = command.resolve_command(None, words)
        command.make_context(line, words)
