"""The options by name, and suggestions for unknown names.

Keys are compared in kebab case, so `bind_port`, `bind-port` and `RESTATE_BIND_PORT` are the same.
Dots separate the tables of a key: `worker.invoker.abort-timeout`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from functools import cache, reduce
from typing import Any, cast

from restate_node.node.config.restate_keys import FORMER_TABLES, RENAMED, respelled
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import Setting, secrets, walk


def kebab(written: str) -> str:
    """Convert a key to kebab case, the spelling in which keys are compared."""
    return written.strip().lower().replace("_", "-")


@cache
def known_options() -> Mapping[str, Setting]:
    """The description of each option, by its dotted key."""
    return {key: about for key, about, _ in walk(NodeOptions())}


@cache
def known_keys() -> frozenset[str]:
    """The dotted keys of all options."""
    return frozenset(known_options())


@cache
def secret_keys() -> frozenset[str]:
    """The dotted keys of the options whose values are never shown."""
    return frozenset(secrets(NodeOptions()))


@cache
def known_tables() -> frozenset[str]:
    """The dotted keys of all tables, outer ones included."""
    tables = (key.split(".")[:-1] for key in known_keys())
    return frozenset(".".join(table[:end]) for table in tables for end in range(1, len(table) + 1))


def leaves(tree: Mapping[str, Any], path: str = "") -> Iterator[tuple[str, Any]]:
    """The dotted key and value of each leaf of the tree.

    An option's value may itself be a table.
    """
    options = known_keys() | RENAMED.keys()
    for written, raw in tree.items():
        key = path + kebab(written)
        value = respelled(key, raw)
        if isinstance(value, dict) and key not in options:
            yield from leaves(cast("dict[str, Any]", value), key + ".")
        else:
            yield key, value


def nested(values: Mapping[str, Any]) -> dict[str, Any]:
    """The inverse of `leaves`, without the keys that are no options."""
    tree: dict[str, Any] = {}
    for key in known_keys().intersection(values):
        *tables, name = key.split(".")
        reduce(lambda outer, table: outer.setdefault(table, {}), tables, tree)[name] = values[key]
    return tree


def suggestion(dotted: str) -> str:
    """The text `; did you mean 'x'?` for an unknown key, or an empty text.

    It names a key that is spelled alike in the same table, or the same key in another table.
    """
    table, _, name = dotted.rpartition(".")
    keys = sorted(known_keys() | known_tables())
    siblings = {key.rpartition(".")[2]: key for key in keys if key.rpartition(".")[0] == table}
    near = get_close_matches(name, siblings, n=1, cutoff=0.75)
    if table in FORMER_TABLES:
        near = [FORMER_TABLES[table]]
    if not near:
        inside = [key for key in keys if dotted.endswith(f".{key}")]
        named_alike = [key for key in keys if key.endswith(f".{name}")]
        near = inside or (named_alike if len(named_alike) == 1 else [])
    return f"; did you mean '{near[0]}'?" if near else ""
