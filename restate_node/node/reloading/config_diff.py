"""Compares two configurations: which options a running node takes, and which need a restart."""

from __future__ import annotations

from typing import Any

from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import OptionField, mapped, reloaded_keys, walk


def changed_keys(before: NodeOptions, after: NodeOptions) -> list[str]:
    """The keys whose values differ."""
    values = {key: value for key, _, value in walk(before)}
    return [key for key, _, value in walk(after) if value != values[key]]


def restart_keys(started: NodeOptions, wanted: NodeOptions) -> list[str]:
    """The changed keys that take effect only at a restart."""
    reloaded = set(reloaded_keys(started))
    return [key for key in changed_keys(started, wanted) if key not in reloaded]


def with_reloaded(running: NodeOptions, wanted: NodeOptions) -> NodeOptions:
    """The `running` options, with each reloadable option set to its `wanted` value."""
    reloaded = set(reloaded_keys(running))
    values = {key: value for key, _, value in walk(wanted) if key in reloaded}

    def taken(key: str, _: OptionField, value: Any) -> Any:
        return values.get(key, value)

    return mapped(running, taken)
