"""Options: every field is described, the defaults are valid, and contradictions are found."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import Setting, walk
from restate_node.types.options.validation import VALUE_CHECKS, validate

DEFAULTS = NodeOptions()


def changed(path: str, value: Any) -> NodeOptions:
    """The defaults with one field, named by its dotted path, set to `value`."""
    return change(DEFAULTS, path.split("."), value)


def change(options: Any, path: list[str], value: Any) -> Any:
    if len(path) > 1:
        value = change(getattr(options, path[0]), path[1:], value)
    return replace(options, **{path[0]: value})


def test_defaults_are_valid() -> None:
    """Goal: a node starts without configuration. How: the rules find no problem in the defaults."""
    assert validate(DEFAULTS) == []
    defaults = {key: value for key, _, value in walk(DEFAULTS)}
    for key, check in VALUE_CHECKS.items():
        if defaults[key] is not None:
            check(defaults[key])


def test_every_option_has_words_and_a_key_of_its_own() -> None:
    """Goal: no undocumented option. How: each one has a description and a unique kebab-case key."""
    found: list[tuple[str, Setting]] = [(key, about) for key, about, _ in walk(DEFAULTS)]
    keys = [key for key, _ in found]
    assert len(keys) == len(set(keys)) > 100
    assert all(about.documentation.endswith((".", ")", "}.")) for _, about in found)
    assert all(key == key.lower() and "_" not in key and " " not in key for key in keys)


@pytest.mark.parametrize(
    ("field", "value", "key"),
    [
        ("roles", (), "roles"),
        ("metadata_server.raft_election_ticks", 2, "metadata-server.raft-election-tick"),
        ("bifrost.record_size_limit_bytes", 1 << 30, "bifrost.record-size-limit"),
    ],
)
def test_broken_rules_are_named(field: str, value: Any, key: str) -> None:
    """Goal: one line per problem, with the key. How: violate one rule at a time."""
    problems = validate(changed(field, value))
    assert len(problems) == 1
    assert key in problems[0] and "\n" not in problems[0]


def test_secrets_stay_out_of_logs() -> None:
    """Goal: printing options never shows a secret. How: repr of options that hold one."""
    secret = changed("worker.snapshots.aws_secret_access_key", "hunter2")
    assert "hunter2" not in repr(secret)
