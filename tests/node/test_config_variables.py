"""Variables: the lists, tables and texts that they spell, and the options that they set."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from restate_node.node.config.environment import structured
from restate_node.node.config.loading import ConfigError, load_config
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


SECRET = f'cluster-secret = "{"5e" * 16}"'
TOKENS = f'{SECRET}\nauth.tokens-file = "tokens.toml"'
JWT = 'auth.jwt = {issuer = "https://id", audience = "a", jwks-file = "keys.json"}'
TLS = 'tls.cert-file = "c"\ntls.key-file = "k"'


def with_empty(file: str, key: str, *flags: str, text: str = ""):
    name = "RESTATE_" + key.upper().replace(".", "__").replace("-", "_")
    loaded = partial(load_config, ["--config", "node.toml", *flags], {name: text}, lambda _: file)
    return loaded, f"variable {name} is empty, and cancels {key} of the file node.toml"


@pytest.mark.parametrize("text", ["", '""'])
@pytest.mark.parametrize(
    ("file", "key"),
    [
        (SECRET, "cluster-secret"),
        (f"{TOKENS}\nworkers.bind-port = 9072", "auth.tokens-file"),
        (f'{TOKENS}\n{JWT}\nauth.mode = "require"', "auth.tokens-file"),
        (f"{JWT}\nworkers.bind-port = 9072", "auth.jwt.jwks-file"),
        (TOKENS, "auth.tokens-file"),
        (f'{TOKENS}\nauth.mode = "off"\nadmin.auth-mode = "require"', "admin.auth-mode"),
        (f'{TOKENS}\nauth.mode = "log"\ningress.auth-mode = "require"', "ingress.auth-mode"),
        (f'{TLS}\ningress.tls-mode = "require"', "ingress.tls-mode"),
        (f'{TLS}\nworkers.tls-mode = "require"', "workers.tls-mode"),
        (f'{TLS}\ntls.mode = "require"', "tls.key-file"),
        (f'{TLS}\ntls.mode = "require"\ntls.ca-files = ["ca"]', "tls.ca-files"),
    ],
)
def test_an_empty_variable_switches_off_no_protection(file: str, key: str, text: str) -> None:
    """Goal: the start is refused, and both sources are named. How: each protection."""
    load, said = with_empty(file, key, text=text)
    with pytest.raises(ConfigError, match=said):
        load()


@pytest.mark.parametrize(
    ("file", "key"),
    [
        ('backup.destination = "s3://a/b"', "backup.destination"),
        (f'{SECRET}\nprevious-cluster-secret = "{"6f" * 16}"', "previous-cluster-secret"),
        (f'{TOKENS}\nauth.mode = "require"\nadmin.auth-mode = "off"', "admin.auth-mode"),
        (TLS, "tls.cert-file"),
    ],
)
def test_another_empty_variable_wins_with_a_warning(file: str, key: str) -> None:
    """Goal: it keeps its meaning. How: options whose loss lets nobody in."""
    load, said = with_empty(file, key)
    loaded = load()
    assert {name: value for name, _, value in walk(loaded.options)}[key] is None
    assert [warning.partition(": ")[0] for warning in loaded.warnings] == [said]


def test_an_empty_variable_that_cancels_nothing_is_silent() -> None:
    """Goal: no warning if the file lacks the key, or if a flag wins."""
    assert with_empty("", "cluster-secret")[0]().warnings == ()
    assert with_empty('base-dir = "a"', "base-dir", "--base-dir", "b")[0]().warnings == ()
