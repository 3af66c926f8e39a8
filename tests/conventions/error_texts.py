"""The errors that the code answers with, read from its source: from calls such as
`IngressError(404, "not found")`, and from pairs such as `(409, "it is not running")` in tables.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from tests.conventions.sources import Source, dotted, functions

LEFT_OUT: Final = "…"
"""Stands for a value that the program inserts into a text."""
STATUSES: Final = range(400, 600)


class ErrorText(NamedTuple):
    """One error: its HTTP status, or 0 if the source does not name one beside it, and its text."""

    status: int
    text: str


def error_texts(sources: Iterable[Source], makers: frozenset[str]) -> set[ErrorText]:
    """The errors that calls of these classes and functions make. Texts are found if they are in
    the call, or in a variable of its function or module.
    """
    return {
        found
        for source in sources
        if any(f"{maker}(" in source.text for maker in makers)
        for found in _of_module(source.tree, makers)
    }


def text_of(part: ast.expr) -> str | None:
    """The text of a literal."""
    if isinstance(part, ast.Constant) and isinstance(part.value, str):
        return part.value
    if isinstance(part, ast.Constant) and isinstance(part.value, bytes):
        return part.value.decode("latin-1")
    if isinstance(part, ast.JoinedStr):
        return "".join(text_of(value) or LEFT_OUT for value in part.values)
    return None


def _of_module(module: ast.Module, makers: frozenset[str]) -> Iterator[ErrorText]:
    for function in functions(module):
        assigned = [
            node
            for node in (*module.body, *ast.walk(function))
            if isinstance(node, ast.Assign | ast.AnnAssign)
        ]
        for call in ast.walk(function):
            if isinstance(call, ast.Call) and dotted(call.func).rsplit(".", 1)[-1] in makers:
                before = [node for node in assigned if node.lineno < call.lineno]
                yield from _of_parts(call.args, before)
    for pair in ast.walk(module):
        if isinstance(pair, ast.Tuple) and len(pair.elts) == 2:
            yield from (found for found in _of_parts(pair.elts, []) if found.status)


def _of_parts(
    parts: list[ast.expr], assigned: list[ast.Assign | ast.AnnAssign]
) -> Iterator[ErrorText]:
    """The last assignment before the call has the text of a variable."""
    variables = {
        ast.unparse(target): node.value
        for node in sorted(assigned, key=lambda node: node.lineno)
        for target in (node.targets if isinstance(node, ast.Assign) else [node.target])
    }
    numbers = [part.value for part in parts if isinstance(part, ast.Constant)]
    status = next((n for n in numbers if isinstance(n, int) and n in STATUSES), 0)
    for part in parts:
        text = text_of(variables.get(ast.unparse(part)) or part)
        if text and text.strip(LEFT_OUT + ":; "):
            yield ErrorText(status, text)
