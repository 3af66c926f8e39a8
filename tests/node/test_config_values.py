"""Values of a configuration: durations, sizes, lists, and back to text."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restate_node.node.config.values import (
    duration_in_one_unit,
    parse,
    parse_duration,
    parse_size,
    render,
    size_in_one_unit,
)
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.options.settings import ValueKind, of_kind


@pytest.mark.parametrize(
    ("text", "expected_ms"),
    [
        ("0s", 0),
        ("100ms", 100),
        ("5s", 5000),
        ("1s 500ms", 1500),
        ("1m", 60_000),
        ("1h 30m", 5_400_000),
        ("1d", 86_400_000),
        ("1.5s", 1500),
        ("2 minutes", 120_000),
        ("3000us", 3),
        ("100us", 1),
        ("PT10M", 600_000),
        ("pt10s", 10_000),
        ("P1DT2H", 93_600_000),
        ("P1W", 604_800_000),
        ("PT0,5S", 500),
        ("+1s", 1000),
        ("0", 0),
        ("01:30:00", 5_400_000),
        ("1 hour, 30 minutes", 5_400_000),
        ("10M", 600_000),
        ("1.5d", 129_600_000),
        ("30s 1m", 90_000),
        ("0", 0),
        (0, 0),
    ],
)
def test_durations(text: str, expected_ms: int) -> None:
    """Goal: humane durations. How: a table."""
    assert parse_duration(text) == expected_ms


@pytest.mark.parametrize(
    "raw", ["", "5", "s", "5 s x", "-5s", "P1M", "5fortnights", 5, False, None]
)
def test_bad_durations(raw: object) -> None:
    """Goal: nothing is guessed. How: no unit, wrong unit, negative, months, not text."""
    with pytest.raises(ValueError, match="write a duration"):
        parse_duration(raw)


@pytest.mark.parametrize(
    ("raw", "expected"),
    [
        ("32MiB", 33_554_432),
        ("32.0 MiB", 33_554_432),
        ("64 KiB", 65_536),
        ("1.5GiB", 1_610_612_736),
        ("1MB", 1_000_000),
        ("512", 512),
        ("512B", 512),
        (512, 512),
        ("3Gi", 3 << 30),
        ("512Mi", 512 << 20),
        ("512M", 512_000_000),
        ("512m", 512_000_000),
        ("3G", 3_000_000_000),
        ("1g", 1_000_000_000),
        ("64k", 64_000),
        ("2.5Ti", 2_748_779_069_440),
        (".5G", 500_000_000),
    ],
)
def test_sizes(raw: object, expected: int) -> None:
    """Goal: humane sizes, Restate's spelling included. How: a table."""
    assert parse_size(raw) == expected


@pytest.mark.parametrize("raw", ["", ".", "MiB", "-1MiB", "1 M i", "3 apples", True, 1.5])
def test_bad_sizes(raw: object) -> None:
    """Goal: nothing is guessed. How: a table."""
    with pytest.raises(ValueError, match="write a size"):
        parse_size(raw)


@pytest.mark.parametrize(
    ("kind", "raw", "expected"),
    [
        (ValueKind.TEXTS, ["a", "b"], ("a", "b")),
        (ValueKind.TEXTS, '["a", "b"]', ("a", "b")),
        (ValueKind.TEXTS, "[a, b]", ("a", "b")),
        (ValueKind.TEXTS, "a,b", ("a", "b")),
        (ValueKind.TEXTS, "", ()),
        (ValueKind.URLS, "http://a:1,http://b:2/", ("http://a:1/", "http://b:2/")),
        (ValueKind.URL, "unix:data/fabric.sock", "unix:data/fabric.sock"),
        (ValueKind.ADDRESS, "[::1]:5122", "[::1]:5122"),
        (ValueKind.REPLICATION, "2", ReplicationProperty.parse("{node: 2}")),
        (
            ValueKind.REPLICATION,
            "{zone:2, node:3}",
            ReplicationProperty.parse("{node: 3, zone: 2}"),
        ),
        (ValueKind.REPLICATION, {"zone": 2}, ReplicationProperty.parse("{zone: 2}")),
    ],
)
def test_other_kinds(kind: ValueKind, raw: object, expected: object) -> None:
    """Goal: every kind also takes text, as variables give it. How: a table."""
    assert parse(of_kind(kind, "."), raw) == expected


@pytest.mark.parametrize(
    ("kind", "raw"),
    [
        (ValueKind.TEXTS, [1]),
        (ValueKind.TEXTS, 1),
        (ValueKind.URL, "ftp://a"),
        (ValueKind.URL, "http://a:b"),
        (ValueKind.ADDRESS, "a:70000"),
        (ValueKind.REPLICATION, True),
    ],
)
def test_other_refusals(kind: ValueKind, raw: Any) -> None:
    """Goal: nonsense is refused. How: a table."""
    with pytest.raises(ValueError):
        parse(of_kind(kind, "."), raw)


@given(st.integers(0, 10**12))
def test_numbers_survive_their_text(number: int) -> None:
    """Goal: text loses nothing. How: any duration and size, written and read."""
    assert parse_duration(duration_in_one_unit(number)) == number
    assert parse_size(size_in_one_unit(number)) == number


@pytest.mark.slow
@given(st.text())
def test_text_survives_toml(text: str) -> None:
    """Goal: any text can be quoted. How: write it as TOML, read it with the TOML parser."""
    import tomllib

    assert tomllib.loads(f"key = {render(of_kind(ValueKind.TEXT, '.'), text)}")["key"] == text
