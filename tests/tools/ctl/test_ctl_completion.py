"""Completion in shells: the script, and the words that it gets."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from restate_node.tools.ctl.completion import VARIABLE, Shell, completion_script, shell_of


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["lo"], {"logs"}),
        (["logs", "de"], {"describe"}),
        (["partitions", "leadership", "un"], {"unpin", "unfreeze"}),
        (["logs", "describe", "--h"], {"--head", "--help"}),
        (["nodes", ""], {"list", "remove", "retire", "set-storage-state", "set-worker-state"}),
    ],
)
def test_words_are_completed(words: list[str], expected: set[str]) -> None:
    """Goal: nouns, commands and options complete, although nouns are loaded late. How: ask as
    bash does.
    """
    environment = {
        **os.environ,
        VARIABLE: "complete_bash",
        "COMP_WORDS": "\n".join(["restatectl", *words]),
        "COMP_CWORD": str(len(words)),
    }
    done = subprocess.run(
        [sys.executable, "-m", "restate_node.tools.ctl"],
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert set(done.stdout.split()) == expected, done.stderr


def test_bash_reads_the_script(tmp_path: Path) -> None:
    """Goal: bash accepts the script. How: bash loads it and prints the completion it defines."""
    script = tmp_path / "restatectl.bash"
    script.write_text(completion_script(Shell.BASH))
    reported = subprocess.run(
        ["bash", "-c", f"source {script} && complete -p restatectl"],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert "-F _restatectl_completion restatectl" in reported.stdout


def test_every_shell_has_a_script() -> None:
    """Goal: each shell that is offered is supported, each asks in its own way. How: compare."""
    scripts = {completion_script(shell) for shell in Shell}
    assert len(scripts) == len(Shell)
    assert all(VARIABLE in script for script in scripts)


def test_the_shell_of_the_user() -> None:
    """Goal: users need not name their shell. How: $SHELL is known, unknown, or not set."""
    assert shell_of({"SHELL": "/usr/bin/zsh"}) is Shell.ZSH
    assert shell_of({"SHELL": "/bin/dash"}) is None
    assert shell_of({}) is None
