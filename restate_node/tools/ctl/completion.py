"""Shell completion: the shell passes the typed words in a variable, and gets candidates.

    restatectl logs de⇥ ─▶ _RESTATECTL_COMPLETE=complete_bash restatectl ─▶ describe

Typer provides the scripts for the shells.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final

VARIABLE: Final = "_RESTATECTL_COMPLETE"


class Shell(Enum):
    """The supported shells."""

    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"
    POWERSHELL = "powershell"


def prepare_completion(environment: Mapping[str, str]) -> None:
    """Load Typer's completion if a shell asks for it. Call this before parsing arguments."""
    if VARIABLE in environment:
        from typer._completion_classes import completion_init

        completion_init()


def completion_script(shell: Shell) -> str:
    """The script that a shell loads at its start."""
    from typer._completion_shared import get_completion_script

    return get_completion_script(prog_name="restatectl", complete_var=VARIABLE, shell=shell.value)


def shell_of(environment: Mapping[str, str]) -> Shell | None:
    """The user's shell, if it is supported."""
    name = environment.get("SHELL", "").rpartition("/")[2]
    return next((shell for shell in Shell if shell.value == name), None)
