"""Variables: the lists, tables and texts that they spell, and the options that they set."""

from __future__ import annotations

from typing import Any

import pytest

from restate_node.node.config.environment import structured
from restate_node.node.config.loading import load_config
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.options.settings import walk


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[a, b]", ["a", "b"]),
        ('["a",]', ["a"]),
        ("[http://a:1/?x=1,http://b]", ["http://a:1/?x=1", "http://b"]),
        ("[]", []),
        ("{a=b, c = [d]}", {"a": "b", "c": ["d"]}),
        ('{"x-a"="b, c"}', {"x-a": "b, c"}),
        (' "s3://a b" ', "s3://a b"),
        ('""', ""),
        ("a,b", "a,b"),
        ("{node: 2}", "{node: 2}"),
        ("[a", "[a"),
        ("{a=", "{a="),
        ('"a" b', '"a" b'),
        ("[a] b", "[a] b"),
        (" secret\n", "secret"),
    ],
)
def test_what_a_variable_spells(text: str, expected: object) -> None:
    """Goal: Restate's notation: a value that is neither list nor table is text. How: a table."""
    assert structured(text) == expected


HEADERS = "worker.invoker.additional-request-headers"


@pytest.mark.parametrize(
    ("name", "text", "key", "expected"),
    [
        ("ADMIN", "{bind-port=7}", "admin.bind-port", 7),
        ("BASE_DIR", '"/data"', "base-dir", "/data"),
        ("SHUTDOWN_TIMEOUT", '"1m"', "shutdown-timeout", 60_000),
        ("DEFAULT_REPLICATION", "{zone=2}", "default-replication", "{zone: 2}"),
        ("WORKER__INVOKER__ADDITIONAL_REQUEST_HEADERS", "{X-A=b}", HEADERS, (("x-a", "b"),)),
        ("ADDITIONAL_REQUEST_HEADERS__X_A", "b", HEADERS, (("x-a", "b"),)),
        ("CLUSTER_NAME", '"a"', "cluster-name", '"a"'),
        ("CLUSTER_NAME", "", "cluster-name", ""),
    ],
)
def test_variables_as_restate_reads_them(name: str, text: str, key: str, expected: Any) -> None:
    """Goal: the same value as with Restate. How: one variable per case."""
    loaded = load_config([], {f"RESTATE_{name}": text}, lambda _: "", "some-host")
    found = {name: value for name, _, value in walk(loaded.options)}
    if isinstance(found[key], ReplicationProperty):
        expected = ReplicationProperty.parse(expected)
    assert found[key] == expected
    assert loaded.warnings == ()


def test_a_table_from_several_variables() -> None:
    """Goal: headers can be set one by one. How: two variables, one of them with a whole table."""
    names = ("RESTATE_" + HEADERS.replace(".", "__").replace("-", "_")).upper()
    environ = {names: "{a=1}", f"{names}__B": "2"}
    options = load_config([], environ, lambda _: "", "some-host").options
    assert options.worker.invoker.additional_request_headers == (("a", "1"), ("b", "2"))
