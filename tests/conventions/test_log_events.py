"""Alerts match log events, so an event is a fixed phrase, and its values are fields."""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterator

from tests.conventions.sources import Source, dotted, nodes, of_package

LEVELS = ("debug", "info", "warning", "error", "exception", "critical")
LOGGERS = frozenset({"log", *(f"{name}.{level}" for name in ("log", "logger") for level in LEVELS)})
OTHER_NAMES_OF_A_CAUSE = frozenset({"error", "cause", "why", "because", "problem", "failure"})
SENTENCES = {
    "restate_node/node/__main__.py": 3,  # errors of the start and of the configuration, as quoted
    "restate_node/node/embedded/process.py": 1,  # the same warnings about the configuration
    "restate_node/node/process/errors.py": 1,  # Restate's line for a failed task
    "restate_node/roles/log_server/start.py": 1,  # Restate's line for lost data
    "restate_node/roles/worker/replica/processor.py": 1,  # Restate's lines for a trim gap
}
"""The number of events that are whole sentences, because a manual quotes them.
"""


def test_events_are_fixed_phrases() -> None:
    """Goal: no value hides in the text of an event. How: the first argument of each call."""
    varying = Counter(source.path for source, call in _events() if not _is_fixed(call.args[0]))
    assert varying == SENTENCES


def test_a_cause_is_the_field_reason() -> None:
    """Goal: one filter finds the cause of any event. How: the keywords of each call."""
    others = [
        f"{source.at(call)} {keyword.arg}"
        for source, call in _events()
        for keyword in call.keywords
        if keyword.arg in OTHER_NAMES_OF_A_CAUSE
    ]
    assert others == []


def _events() -> Iterator[tuple[Source, ast.Call]]:
    for source in of_package():
        if "logger = " not in source.text:
            continue  # `log` may be a logarithm
        for node in nodes(source.tree, ast.Call):
            if node.args and dotted(node.func) in LOGGERS:
                yield source, node


def _is_fixed(event: ast.expr) -> bool:
    """A literal, a constant, or a choice between those."""
    match event:
        case ast.IfExp(_, one, other):
            return _is_fixed(one) and _is_fixed(other)
        case ast.Name(name):
            return name.isupper()
        case _:
            return isinstance(event, ast.Constant)
