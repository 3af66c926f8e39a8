"""Each abbreviation of a command that a release since 0.3.0 accepts keeps its meaning.

If a new command makes one ambiguous, add that abbreviation as an alias of its former command.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from restate_node.ctl.app import build_app
from restate_node.ctl.groups import PrefixGroup
from restate_node.ctl.prefix_matching import UnknownName, resolve_name


def groups(group: Any, path: str = "restatectl") -> Iterator[tuple[str, dict[str, str]]]:
    """For each group of commands, the command of each name and alias."""
    names = group.list_commands(None)
    aliases = {alias: name for alias, name in group.aliases.items() if name in names}
    yield path, {name: name for name in names} | aliases
    for name in names:
        if isinstance(inner := group._loaded(None, name), PrefixGroup):
            yield from groups(inner, f"{path} {name}")


def meanings(targets: Mapping[str, str]) -> set[tuple[str, str]]:
    """Each accepted word, with its command."""
    found: set[tuple[str, str]] = set()
    for word in {name[: end + 1] for name in targets for end in range(len(name))}:
        with suppress(UnknownName):
            found.add((word, resolve_name(word, targets)))
    return found


@pytest.mark.parametrize(
    "release",
    ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0", "0.11.0", "0.12.0"],
)
def test_abbreviations_stay(release: str) -> None:
    """Goal: scripts keep working. How: all prefixes of the names and aliases of that release."""
    former = json.loads(Path(__file__).with_name(f"commands_{release}.json").read_text("utf-8"))
    today = dict(groups(get_command(build_app())))
    assert ("re", "replicated-loglet") in meanings(former["restatectl"])
    lost = {path: meanings(targets) - meanings(today[path]) for path, targets in former.items()}
    assert {path: words for path, words in lost.items() if words} == {}
