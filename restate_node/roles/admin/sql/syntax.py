"""SQL as tokens and brackets: enough to find the operands of an operator, no more.

A text that is taken apart and put together again is the same text, comments and spaces included.
The rules are those of PostgreSQL, which DataFusion parses too.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

NESTING_MAX: Final = 100
"""The deepest nesting of brackets. DataFusion itself refuses queries that are half as deep."""

_TOKEN: Final = re.compile(
    r"""(?P<space>(?:\s|--[^\n]*)+)
    | (?P<comment>/\*)
    | [eE]'(?:[^'\\]|\\.|'')*'
    | (?:[nNbBxX]|[uU]&)?'(?:[^']|'')*'
    | "(?:[^"]|"")*"
    | \$(?P<tag>\w*)\$.*?\$(?P=tag)\$
    | \$?\d+(?:\.\d*)?(?:[eE][+-]?\d+)?
    | [^\W\d]\w*
    | ::|->>?|\#>>?|\|\||[<>=!~@&|]+|.""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_EDGE: Final = re.compile(r"/\*|\*/")
_OPENING: Final = {"(": ")", "[": "]", "case": "end"}
_CLOSING: Final = frozenset(_OPENING.values())
_VALUE: Final = re.compile(r"""[\d'$]|(?:[eEnNbBxX]|[uU]&)'""")
_NAME: Final = re.compile(r'[^\W\d]|"')
_KEYWORDS: Final = frozenset(
    [
        "all",
        "and",
        "any",
        "as",
        "between",
        "by",
        "case",
        "distinct",
        "else",
        "end",
        "escape",
        "except",
        "exists",
        "filter",
        "from",
        "group",
        "having",
        "ilike",
        "in",
        "intersect",
        "is",
        "join",
        "like",
        "limit",
        "not",
        "offset",
        "on",
        "or",
        "order",
        "over",
        "returning",
        "select",
        "similar",
        "some",
        "then",
        "union",
        "using",
        "values",
        "when",
        "where",
        "with",
        "within",
    ]
)
"""Words that are no operand, and no function when a bracket follows."""
_TIGHTER: Final = frozenset("+-*/%^")
_AS_TIGHT: Final = _TIGHTER | {"||"}
_SIGNS: Final = frozenset("+-")


@dataclass(slots=True)
class SyntaxNode:
    """A token, or a pair of brackets (`case … end` is one) with its content."""

    text: str
    before: str = ""
    """The spaces and comments before the node."""
    parts: list[SyntaxNode] | None = None
    closing: str = ""

    def __str__(self) -> str:
        return f"{self.before}{self.text}{joined(self.parts or ())}{self.closing}"

    @property
    def word(self) -> str:
        """The text in lower case, for comparisons with keywords and function names."""
        return self.text.lower()

    @property
    def is_name(self) -> bool:
        return bool(_NAME.match(self.text)) and self.word not in _KEYWORDS

    @property
    def is_operand(self) -> bool:
        return self.parts is not None or self.is_name or bool(_VALUE.match(self.text))


def joined(nodes: Iterable[SyntaxNode]) -> str:
    """The text of these nodes."""
    return "".join(map(str, nodes))


def parse(sql: str) -> list[SyntaxNode] | None:
    """Parse SQL into tokens and brackets. None if brackets are unbalanced or nest too deep.

    Each list of nodes ends with an empty node, which holds the trailing spaces.
    """
    levels: list[list[SyntaxNode]] = [[]]
    for node in _tokens(sql):
        if node.word in _OPENING:
            node.parts = []
            levels[-1].append(node)
            levels.append(node.parts)
        elif node.word in _CLOSING:
            inside = levels.pop()
            group = levels[-1][-1] if levels else None
            if group is None or _OPENING[group.word] != node.word:
                return None
            inside.append(SyntaxNode("", node.before))
            group.closing = node.text
        else:
            levels[-1].append(node)
        if len(levels) > NESTING_MAX:
            return None
    return levels[0] if len(levels) == 1 else None


def _tokens(sql: str) -> Iterator[SyntaxNode]:
    at, before = 0, ""
    while at < len(sql):
        found = _TOKEN.match(sql, at)
        assert found is not None, "the last alternative takes anything"
        end = _comment_end(sql, at) if found["comment"] else found.end()
        if found["comment"] or found["space"]:
            before += sql[at:end]
        else:
            yield SyntaxNode(found[0], before)
            before = ""
        at = end
    yield SyntaxNode("", before)


def _comment_end(sql: str, start: int) -> int:
    """Where a block comment ends. Comments nest."""
    depth = 0
    for edge in _COMMENT_EDGE.finditer(sql, start):
        depth += 1 if edge[0] == "/*" else -1
        if depth == 0:
            return edge.end()
    return len(sql)


def left_operand(nodes: Sequence[SyntaxNode], end: int) -> int:
    """Find the index at which the left operand of the operator at `end` begins.

    Returns `end` if there is no operand. The operand includes earlier operators that bind at least
    as tightly, such as `->`, `||` and arithmetic.
    """
    at = end
    while at and nodes[at - 1].is_operand:
        at = _term_start(nodes, at)
        while at and nodes[at - 1].text in _SIGNS and (at == 1 or not nodes[at - 2].is_operand):
            at -= 1
        if at == 0 or nodes[at - 1].text not in _AS_TIGHT:
            break
        at -= 1
    return at


def right_operand(nodes: Sequence[SyntaxNode], start: int) -> int:
    """The end of the operand that begins at `start`. `start` itself if there is none."""
    at = start
    while True:
        while nodes[at].text in _SIGNS:
            at += 1
        if not nodes[at].is_operand:
            return start
        at = _term_end(nodes, at)
        if nodes[at].text not in _TIGHTER:
            return at
        at += 1


def _term_start(nodes: Sequence[SyntaxNode], end: int) -> int:
    """The start of the expression term that ends before `end`.

    A term is `t.name`, `f(…)`, `term[1]`, `term::type(…)` or a value.
    """
    at = end - 1
    while at:
        before = nodes[at - 1]
        if (nodes[at].text == "[" and before.is_operand) or (
            nodes[at].text == "(" and before.is_name
        ):
            at -= 1
        elif before.text in {".", "::"} and at > 1:
            at -= 2
        else:
            break
    return at


def _term_end(nodes: Sequence[SyntaxNode], start: int) -> int:
    at = start + 1
    while True:
        following = nodes[at].text
        if following in {".", "::"} and nodes[at + 1].is_name:
            at += 2
        elif following == "[" or (following == "(" and nodes[at - 1].is_name):
            at += 1
        else:
            return at
