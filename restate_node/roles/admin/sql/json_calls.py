"""The JSON operators and functions of Restate's SQL, as calls that DataFusion's package can run.

    value->'a'->>'b' = 'x'      ─▶   "json_as_text​1"(value, 'a', 'b') = 'x'
    json_get(value, 'a', 0)     ─▶   json_get(value, 'a', 0)

DataFusion for Python has no custom operators, and a custom function has only one list of types. So
operators become calls, and each list of types gets a function of its own. Their names carry a
number behind an invisible mark; `title` takes it out of the columns' names again. A query without
JSON stays as it is.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from restate_node.roles.admin.sql.errors import QueryRefused
from restate_node.roles.admin.sql.syntax import (
    SyntaxNode,
    joined,
    left_operand,
    parse,
    right_operand,
)

OPERATIONS_MAX: Final = 500
"""The limit for distinct operations in a query. Each becomes a function in DataFusion."""

_OPERATORS: Final = {
    "->": "json_get",
    "->>": "json_as_text",
    "?": "json_contains",
    "#>": "json_get",
    "#>>": "json_as_text",
}
_OTHER_NAMES: Final = {"json_keys": "json_object_keys", "json_len": "json_length"}
_BY_PATH: Final = frozenset(
    [
        "json_get",
        "json_get_str",
        "json_get_int",
        "json_get_float",
        "json_get_bool",
        "json_get_array",
        "json_get_json",
        "json_as_text",
        "json_contains",
        "json_object_keys",
        "json_length",
    ]
)
_FROM_SCALAR: Final = frozenset({"json_from_scalar", "scalar_to_json"})
_TO_TEXT: Final = "json_union_to_text"
_CASTS: Final = {
    **dict.fromkeys(["bool", "boolean"], "json_get_bool"),
    **dict.fromkeys(
        ["smallint", "int", "integer", "bigint", "int2", "int4", "int8"], "json_get_int"
    ),
    **dict.fromkeys(
        ["float", "float4", "float8", "double", "real", "decimal", "numeric"], "json_get_float"
    ),
    **dict.fromkeys(["text", "varchar", "string", "char"], "json_get_str"),
}
_JSON: Final = re.compile(r"->|#>|\?|json", re.IGNORECASE)
_MARK: Final = "\u200b"
_MARKED: Final = re.compile(rf"(\w+){_MARK}(\d+)")
_INDEX: Final = re.compile(r"[+-]?\s*\d+")


@dataclass(frozen=True, slots=True)
class JsonFunction:
    """One use of a JSON function in a query."""

    name: str
    """Restate's name of the function, which says what it computes."""
    indexes: tuple[bool, ...]
    """For each step of the path: is it the index of an array, and not a key?"""
    operation: str | None = None
    """The source text, if it was written with operators."""
    is_cast: bool = False
    """Whether it is a cast `json_get`, which also converts between numbers, and to text."""


@dataclass(slots=True)
class JsonQuery:
    """A query for DataFusion, and the functions that it calls."""

    sql: str
    functions: dict[str, JsonFunction] = field(default_factory=dict[str, JsonFunction])
    """The functions, by their names in the query."""
    unions: frozenset[str] = frozenset()
    """The names that the query may give to values of `json_get`."""

    def title(self, text: str) -> str:
        """Restore the original JSON operators and function names in a column name or message."""
        at = 0
        while found := _MARKED.search(text, at):
            function = self.functions.get(found[0])
            if function is None:  # text that the user wrote
                at = found.end()
                continue
            is_call = function.operation is not None
            end = _call_end(text, found.end()) if is_call else found.end()
            shown = function.operation or function.name
            text = text[: found.start()] + shown + text[end:]
            at = found.start() + len(shown)
        return text


@dataclass(slots=True)
class _JsonCall(SyntaxNode):
    """A rewritten JSON call. It keeps its parts, so a longer path or a cast can rebuild it."""

    function: str = ""
    document: str = ""
    path: tuple[str, ...] = ()
    is_cast: bool = False
    operation: str | None = None


def json_query(sql: str) -> JsonQuery:
    """Rewrite the query so that it reads JSON only through calls. Raises QueryRefused."""
    nodes = parse(sql) if _JSON.search(sql) else None
    if nodes is None:
        return JsonQuery(sql)  # without JSON, or DataFusion will say what is wrong with it
    rewriter = _Rewriter()
    rewriter.rewrite(nodes)
    return JsonQuery(joined(nodes), rewriter.functions, frozenset(rewriter.unions))


class _Rewriter:
    def __init__(self) -> None:
        self.functions: dict[str, JsonFunction] = {}
        self._names: dict[JsonFunction, str] = {}
        self.unions: set[str] = set()
        """The names given to values of `json_get`, which are not text when an outer query reads
        them."""

    def rewrite(self, nodes: list[SyntaxNode]) -> None:
        """Rewrite JSON calls, operators and casts in place.

        The innermost brackets come first, because they may be an operand.
        """
        for node in nodes:
            if node.parts is not None:
                self.rewrite(node.parts)
        self._calls(nodes)
        self._operators(nodes)
        self._casts(nodes)
        for at in range(len(nodes) - 2):
            if _only_call(nodes[at : at + 1]) is not None:
                name = nodes[at + (2 if nodes[at + 1].word == "as" else 1)]
                self.unions.update([name.text] if name.is_name else [])

    def _calls(self, nodes: list[SyntaxNode]) -> None:
        for at in range(len(nodes) - 2, -1, -1):
            name = _OTHER_NAMES.get(nodes[at].word, nodes[at].word)
            arguments = nodes[at + 1].parts
            if arguments is None or nodes[at + 1].text != "(":
                continue
            if name in {"cast", "try_cast"} and arguments[1:] and arguments[1].word == "as":
                self._read_as(arguments, 0, arguments[2].word)
            elif name in _BY_PATH:
                document, *path = _separated(arguments)
                call = self._call(name, document, tuple(joined(step).strip() for step in path))
                nodes[at : at + 2] = [self._written(call, nodes[at].before)]
            elif name in _FROM_SCALAR:
                self.functions[name] = JsonFunction("json_from_scalar", ())
                scalar = joined(_separated(arguments)[0]).strip()
                nodes[at + 1] = SyntaxNode(f"({scalar}, arrow_typeof({scalar}))", parts=[])
            elif name == _TO_TEXT:
                self.functions[name] = JsonFunction(name, ())

    def _operators(self, nodes: list[SyntaxNode]) -> None:
        at = 0
        while at < len(nodes):
            operator = nodes[at].text
            if operator in _OPERATORS:
                start, end = left_operand(nodes, at), right_operand(nodes, at + 1)
                if start < at and end > at + 1:
                    step = joined(nodes[at + 1 : end]).strip()
                    call = self._call(_OPERATORS[operator], nodes[start:at], (step,))
                    left = _shown(nodes[start:at])
                    call.operation = f"{left} {operator} {_shown(nodes[at + 1 : end])}"
                    nodes[start:end] = [self._written(call, nodes[start].before)]
                    at = start
            at += 1

    def _casts(self, nodes: list[SyntaxNode]) -> None:
        for at in range(len(nodes) - 2):
            if nodes[at + 1].text == "::":
                self._read_as(nodes, at, nodes[at + 2].word)

    def _read_as(self, nodes: list[SyntaxNode], at: int, kind: str) -> None:
        """Make a cast `json_get` read its value as the cast's type.

        For example, `5` cast to a float is then 5.0, not null.
        """
        call = _only_call(nodes[at : at + 1])
        if call is not None and kind in _CASTS:
            call.function, call.is_cast = _CASTS[kind], True
            nodes[at] = self._written(call, nodes[at].before)

    def _call(self, name: str, document: Sequence[SyntaxNode], path: tuple[str, ...]) -> _JsonCall:
        """Build the call. If the document is itself a part of another, join the two paths."""
        inner = _only_call(document)
        if inner is not None:
            return _JsonCall("", function=name, document=inner.document, path=inner.path + path)
        text = joined(document).strip()
        if not text or (name == "json_contains" and not path):
            least = "two" if name == "json_contains" else "one"
            raise QueryRefused(
                f"Error during planning: The '{name}' function requires {least} or more arguments."
            )
        if _shown(document) in self.unions:
            self.functions[_TO_TEXT] = JsonFunction(_TO_TEXT, ())
            text = f"{_TO_TEXT}({text})"
        return _JsonCall("", function=name, document=text, path=path)

    def _written(self, call: _JsonCall, before: str) -> _JsonCall:
        indexes = tuple(bool(_INDEX.fullmatch(step)) for step in call.path)
        wanted = JsonFunction(call.function, indexes, call.operation, call.is_cast)
        name = self._names.get(wanted)
        if name is None:
            if len(self.functions) >= OPERATIONS_MAX:
                raise QueryRefused(f"the query reads JSON in more than {OPERATIONS_MAX} ways")
            is_free = call.operation is None and call.function not in self.functions
            mark = "" if is_free else f"{_MARK}{len(self.functions)}"
            name = self._names[wanted] = call.function + mark
            self.functions[name] = wanted
        call.text = f'"{name}"({", ".join((call.document, *call.path))})'
        call.before, call.parts = before, []
        return call


def _separated(arguments: Sequence[SyntaxNode]) -> list[list[SyntaxNode]]:
    """Split the arguments at commas, and drop a comment before the closing bracket."""
    found: list[list[SyntaxNode]] = [[]]
    for node in arguments[:-1]:
        if node.text == ",":
            found.append([])
        else:
            found[-1].append(node)
    return found


def _only_call(nodes: Sequence[SyntaxNode]) -> _JsonCall | None:
    """The `json_get` call that the nodes consist of, ignoring brackets. Otherwise None."""
    nodes = [node for node in nodes if node.text]
    if len(nodes) != 1:
        return None
    (node,) = nodes
    if isinstance(node, _JsonCall):
        return node if node.function == "json_get" else None
    return _only_call(node.parts) if node.text == "(" and node.parts else None


def _shown(nodes: Sequence[SyntaxNode]) -> str:
    """An operand as Restate names it: columns without their table."""
    nodes = [node for node in nodes if node.text]
    if len(nodes) == 1 and nodes[0].text == "(" and nodes[0].parts:
        return _shown(nodes[0].parts)
    if len(nodes) == 1 and isinstance(nodes[0], _JsonCall):
        return nodes[0].operation or nodes[0].text
    if all(node.is_name or node.text == "." for node in nodes):
        return nodes[-1].text.strip('"')
    return joined(nodes).strip()


def _call_end(text: str, start: int) -> int:
    """The index after the argument list that begins at `start`. Quoted brackets are ignored."""
    depth, quoted = 0, False
    for at in range(start, len(text)):
        if text[at] == '"':
            quoted = not quoted
        elif not quoted and text[at] in "()":
            depth += 1 if text[at] == "(" else -1
            if depth == 0:
                return at + 1
    return len(text)
