"""The project's own Python files, parsed and walked once for all rules of this directory.

All syntax trees together make a full garbage collection take seconds, and simulations cause many
of these. So a file is parsed only when a test needs its tree.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = "restate_node"
GENERATED = ROOT / PACKAGE / "wire" / "pb"
TREES = (PACKAGE, "tests", "benchmarks", "protos")

Node = TypeVar("Node", bound=ast.AST)


@dataclass(frozen=True)
class Source:
    """One Python file that a person wrote."""

    path: str
    """Below the root, with slashes."""
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text)

    @property
    def lines(self) -> list[str]:
        return self.text.splitlines()

    @property
    def layer(self) -> str:
        """`protocol` for restate_node/protocol/raft/log.py; empty outside the package."""
        parts = self.path.split("/")
        return parts[1] if parts[0] == PACKAGE and len(parts) > 2 else ""

    def at(self, node: ast.AST) -> str:
        """The location of an AST node as `path:line`."""
        return f"{self.path}:{getattr(node, 'lineno', 1)}"


@cache
def everything() -> tuple[Source, ...]:
    """Every Python file of the project, without generated ones."""
    paths = (path for tree in TREES for path in sorted((ROOT / tree).rglob("*.py")))
    return tuple(_read(path) for path in paths if GENERATED not in path.parents)


def of_package(*layers: str) -> list[Source]:
    """The files of these layers; of the whole package when none is named."""
    mine = [source for source in everything() if source.path.startswith(f"{PACKAGE}/")]
    return [source for source in mine if not layers or source.layer in layers]


def nodes(tree: ast.AST, *kinds: type[Node]) -> list[Node]:
    """The nodes of these classes, in the order of `ast.walk`."""
    return [node for node in _walked(tree) if type(node) in kinds]


def imported(tree: ast.AST) -> Iterator[tuple[ast.AST, str]]:
    """Every imported name in full: `random.Random` for `from random import Random`."""
    for node in nodes(tree, ast.Import, ast.ImportFrom):
        if isinstance(node, ast.Import):
            yield from ((node, alias.name) for alias in node.names)
        else:
            yield from ((node, f"{node.module}.{alias.name}") for alias in node.names)


def dotted(node: ast.AST) -> str:
    """`asyncio.create_task` for that expression; `?` stands for what is not a name."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    return "?"


def functions(tree: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    """Every function and method, nested ones too."""
    return iter(nodes(tree, ast.FunctionDef, ast.AsyncFunctionDef))


def forget() -> None:
    """Free all files and their trees."""
    everything.cache_clear()
    _walked.cache_clear()


@cache
def _walked(tree: ast.AST) -> list[ast.AST]:
    return list(ast.walk(tree))


def _read(path: Path) -> Source:
    return Source(path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8"))
