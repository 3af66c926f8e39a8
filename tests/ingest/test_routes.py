"""Arguments of `restate-ingest`, and the calls that it makes of Kafka records."""

from __future__ import annotations

import re
import shlex

import pytest

from restate_node.ingest.__main__ import _parser, main
from restate_node.ingest.routes import BadRecord, Route
from tests.tidy.sources import ROOT


@pytest.mark.parametrize(
    ("text", "default_key", "own_key"),
    [("t=S/h", "", ""), ("t=S/{key}/h", "", "ann"), ("t=S/a/b/h", "a/b", "")],
)
def test_a_record_becomes_a_call(text: str, default_key: str, own_key: str) -> None:
    """Goal: key and headers as the manual says. How: a tombstone on each kind of route."""
    route = Route.parse(text)
    headers = [("a", b"text"), ("b", b"\xff"), ("c", None), ("Kafka.topic", b"forged")]
    defaults, call = route.defaults(2), route.call(7, 99, b"ann", None, headers)
    assert (defaults.service, defaults.key, defaults.handler) == ("S", default_key, "h")
    assert (call.offset, call.key, call.payload) == (7, own_key, b"")
    assert {**defaults.headers, **call.additional_headers} == {
        "a": "text",
        "kafka.topic": "t",
        "kafka.partition": "2",
        "kafka.offset": "7",
        "kafka.timestamp": "99",
        "kafka.key": "YW5u",
    }


@pytest.mark.parametrize("key", [None, b"\xff", b"k" * 20_000], ids=["none", "binary", "long"])
def test_bad_keys(key: bytes | None) -> None:
    """Goal: no call goes to a wrong object. How: keys that cannot name one."""
    with pytest.raises(BadRecord, match="key"):
        Route.parse("t=S/{key}/h").call(0, 0, key, b"", [])


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("t=S", "is not a route"),
        ("t=S/h t=S/i", "two routes"),
        ("t=S/h --ingress node:8080", "is not a URL"),
        ("t=S/h --scope a/b", "bad scope"),
        ("t=S/h -X name", "NAME=VALUE"),
        ("t=S/h --properties-file missing", "No such file"),
    ],
)
def test_bad_arguments(arguments: str, text: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: the error says what to change, before any connection. How: a table."""
    with pytest.raises(SystemExit, match="2"):
        main(["--brokers", "", "--group", "g", *arguments.split()])
    assert text in capsys.readouterr().err.splitlines()[-1]


def test_the_manual_fits_the_program() -> None:
    """Goal: the page does not drift. How: parse its command, and compare the options."""
    page = (ROOT / "docs" / "ingestion.md").read_text("utf-8")
    (command,) = re.findall(r"^restate-ingest (.*)", page, re.MULTILINE)
    assert _parser().parse_args(shlex.split(command)).routes[0].key == "{key}"
    shown, known = (set(re.findall(r"--\w[\w-]+", t)) for t in (page, _parser().format_help()))
    assert shown == known - {"--help", "--version"}
