"""Arguments of `restate-ingest`, and the calls that it makes of Kafka records."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from restate_node.tools.ingest.__main__ import _parse, _parser, main
from restate_node.tools.ingest.routes import BadRecord, Route, Template
from tests.conventions.sources import ROOT


@pytest.mark.parametrize(
    ("text", "default_key", "own_key"),
    [
        ("t=S/h", "", ""),
        ("t=S/{key}/h", "", "ann"),
        ("t=S/a/b/h", "a/b", ""),
        ("t=S/cn=a,dc=b/h", "cn=a,dc=b", ""),
        ("t=S/{{key}}/h", "{key}", ""),
        ("t=S/{3F2504E0-4F89-11D3}/h", "{3F2504E0-4F89-11D3}", ""),
        ('t=S/{"a":{"b":1}}/h', '{"a":{"b":1}}', ""),
        ("t=S/a}/h", "a}", ""),
        ("t=S/{eu}-{key}/h", "", "{eu}-ann"),
        ("t=S/user-{key}/h", "", "user-ann"),
        ("t=S/{header:a}/{key}-{key}/h", "", "text/ann-ann"),
    ],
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


@pytest.mark.parametrize("key", [None, b"\xff", b"k" * 60_000], ids=["none", "binary", "long"])
def test_bad_keys(key: bytes | None) -> None:
    """Goal: no call goes to a wrong object. How: keys that cannot name one."""
    with pytest.raises(BadRecord, match="key"):
        Route.parse("t=S/{key}/h").call(0, 0, key, b"", [])


def test_scope_and_limit_key() -> None:
    """Goal: a route or a record chooses them, and no bad one reaches a node. How: templates."""
    route = Route.parse("t=S/h,limit-key=web/{key},scope={header:tenant}", "others")
    call = route.call(0, 0, b"ann", b"", [("tenant", b"acme")])
    assert (route.handler, call.scope, call.limit_key) == ("h", "acme", "web/ann")
    assert Route.parse("t=S/h", "others").call(0, 0, None, b"", []).scope == "others"
    assert not Route.parse("t=S/h").call(0, 0, None, b"", []).HasField("scope")
    for key, tenant, text in [
        (b"ann", None, "no header 'tenant'"),
        (b"ann", b"", "bad scope"),
        (b"a@b", b"acme", "invalid limit-key"),
    ]:
        with pytest.raises(BadRecord, match=text):
            route.call(0, 0, key, b"", [("tenant", tenant)])


def test_a_stack_trace_fits_into_a_header() -> None:
    """Goal: records of dead-letter topics are not bad. How: a header of 40 KB."""
    call = Route.parse("t=S/h").call(0, 0, None, b"", [("trace", b"x" * 40_000)])
    assert len(call.additional_headers["trace"]) == 40_000


def test_a_file_may_name_brokers_and_group(tmp_path: Path) -> None:
    """Goal: options win over -X, and -X over the file. How: each sets some properties."""
    (tmp_path / "file").write_text("bootstrap.servers=b\ngroup.id=g\nclient.id=c")
    given = ["t=S/h", "--properties-file", str(tmp_path / "file"), "-Xclient.id=d", "--group=h"]
    expected = {"bootstrap.servers": "b", "group.id": "h", "client.id": "d"}
    assert _parse(given).settings.properties == expected
    with pytest.raises(SystemExit, match="2"):
        _parse(["t=S/h", "--group=g"])


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("t=S", "is not a route"),
        ("t=S/h t=S/i", "two routes"),
        ("t=S/h,scope={KEY}", "unknown placeholder"),
        ("t=S/h,scope={key", "unknown placeholder"),
        ("t=S/h,scope=a,limit-key={header}", "unknown placeholder"),
        ("t=S/h,scop=a", "is not a route"),
        ("t=S/h,scope=a,scope=b", "is not a route"),
        ("t=S/h,scope=a:{key}", "bad scope"),
        ("t=S/h,limit-key=a", "requires a scope"),
        ("t=S/h --new-from t=3", "TOPIC/PARTITION=OFFSET"),
        ("t=S/h --ca-file /dev/null", "no certificates in PEM format"),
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


@pytest.mark.parametrize(("key", "warns"), [("{KEY}", True), ("{key}", False), ("{{a}}", False)])
def test_stray_braces(key: str, warns: bool, capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: a misspelt placeholder does not pass in silence. How: parse a command line."""
    _parse(["--brokers", "", "--group", "g", f"t=S/{key}/h"])
    assert ("braces that stay text" in capsys.readouterr().err) is warns


def test_the_manual_fits_the_program() -> None:
    """Goal: the page does not drift. How: parse its command, and compare the options."""
    page = (ROOT / "docs/building/ingestion.md").read_text("utf-8")
    (command,) = re.findall(r"^restate-ingest (.*)", page, re.MULTILINE)
    assert _parse(shlex.split(command)).routes["orders"].key == Template.parse("{key}")
    shown, known = (set(re.findall(r"--\w[\w-]+", t)) for t in (page, _parser().format_help()))
    assert shown == known - {"--help", "--version"}
