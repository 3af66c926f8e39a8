"""The JSON form of values matches that of Arrow's own writer, which Restate uses."""

from __future__ import annotations

import json
from typing import Any

import pytest

from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.tools.ctl.output.sql_rows import read_answer
from restate_node.types.introspection import STATE
from tests.roles.admin.sql.sql_world import CapturedRows, Portions, engine_of, whole

MOMENT = "arrow_cast({}, 'Timestamp(Millisecond, Some(\"+00:00\"))')"
DURATION = "arrow_cast({}, 'Duration(Millisecond)')"


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        (MOMENT.format(1), "1970-01-01T00:00:00.001Z"),
        (MOMENT.format(1000), "1970-01-01T00:00:01Z"),
        (MOMENT.format(1500), "1970-01-01T00:00:01.500Z"),
        ("arrow_cast(1500000, 'Timestamp(Microsecond, None)')", "1970-01-01T00:00:01.500"),
        ("to_timestamp('2024-01-01T00:00:00.123456789')", "2024-01-01T00:00:00.123456789"),
        ("arrow_cast(100, 'Timestamp(Second, None)')", "1970-01-01T00:01:40"),
        (DURATION.format(0), "P0D"),
        (DURATION.format(10), "PT0.01S"),
        (DURATION.format(5000), "PT5S"),
        (DURATION.format(-1500), "-PT1.5S"),
        (DURATION.format(90061001), "PT90061.001S"),
        ("arrow_cast(1, 'Duration(Nanosecond)')", "PT0.000000001S"),
        ("arrow_cast(1500, 'Duration(Second)')", "PT1500S"),
        ("interval '1 day'", "1 days"),
        ("interval '1 year 2 months 3 days 4 hours'", "14 mons 3 days 4 hours"),
        ("interval '5 milliseconds'", "0.005000000 secs"),
        ("date '2024-01-02'", "2024-01-02"),
        ("time '12:30:00'", "12:30:00"),
        ("x'ff00'", "ff00"),
        ("''", ""),
        ("'ü\x01\"/'", 'ü\x01"/'),
        ("18446744073709551615", 18446744073709551615),
        ("true", True),
        ("1.5", 1.5),
        ("cast(123456789.12 as decimal(20, 2))", 123456789.12),
        ("[1, 2]", [1, 2]),
        ("[null, 1]", [None, 1]),
        (f"[{MOMENT.format(1)}]", ["1970-01-01T00:00:00.001Z"]),
        ("named_struct('a', 1, 'b', null)", {"a": 1}),
        ("map(['a'], [1])", {"a": 1}),
    ],
)
async def test_values_are_written_as_restate_does(expression: str, value: Any) -> None:
    """Goal: clients that parse Restate's JSON parse this. How: table of captured answers."""
    answer = await whole(engine_of(CapturedRows()), f"select {expression} as x")
    assert json.loads(answer) == {"rows": [{"x": value}]}


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (253_402_300_799, "9999-12-31T23:59:59"),
        (253_402_300_800, "+10000-01-01T00:00:00"),
        (400_000_000_000, "+14645-06-30T15:06:40"),
        (-62_135_596_801, "0000-12-31T23:59:59"),
        (-62_167_219_201, "-0001-12-31T23:59:59"),
    ],
)
async def test_times_beyond_the_dates_of_python(seconds: int, text: str) -> None:
    """Goal: they are not null. How: the years that ISO 8601 writes with a sign, and their edges."""
    answer = await whole(engine_of(CapturedRows()), f"select to_timestamp_seconds({seconds}) as x")
    assert json.loads(answer) == {"rows": [{"x": text}]}


async def test_null_is_left_out() -> None:
    """Goal: small answers; a client sees a missing column as null. How: a null and a value."""
    answer = await whole(engine_of(CapturedRows()), "select null as a, 1 as b")
    assert answer == b'{"rows":[{"b":1}]}'


async def test_answers_come_in_pieces() -> None:
    """Goal: large answers need no large memory, and are one document. How: portions one by one."""
    portion = [STATE.row({"key": "k"})] * 3
    engine = engine_of(Portions(portion, portion, portion))
    chunks = [chunk async for chunk in engine.query("select key from state", ResultFormat.JSON)]
    assert len(chunks) == 4
    assert json.loads(b"".join(chunks)) == {"rows": [{"key": "k"}] * 9}


async def test_no_column_replaces_another() -> None:
    """Goal: equal names get their own keys in JSON, and stay as they are in Arrow and tables."""
    sql = """select a.id, b.id, 3 as "id:1" from (values (1)) a(id), (values (2)) b(id)"""
    engine = engine_of(CapturedRows())
    assert await whole(engine, sql) == b'{"rows":[{"id":1,"id:2":2,"id:1":3}]}'
    answer = read_answer([await whole(engine, sql, ResultFormat.ARROW)])
    assert answer.columns == ("id", "id", "id:1")
    assert answer.objects() == [{"id": 1, "id:2": 2, "id:1": 3}]


@pytest.mark.parametrize(
    ("expression", "kind", "cell"),
    [
        ("'007'", "text", "007"),
        ("arrow_cast('a', 'Dictionary(Int8, Utf8)')", "text", "a"),
        ("decode('0007', 'hex')", "text", "0007"),
        ("null", "text", None),
        ("18446744073709551615", "json", "18446744073709551615"),
        ("cast('1.50' as decimal(3, 2))", "decimal", "1.50"),
        ("cast('-inf' as float)", "json", "-Infinity"),
        ("true", "json", "true"),
        ("named_struct('2', 'a', '1', [1, null])", "json", '{"2":"a","1":[1,null]}'),
        ("date '2026-01-02'", "time", "2026-01-02"),
        ("interval '1 day'", "time", "1 days"),
        ("arrow_cast(1500, 'Duration(Millisecond)')", "duration", "PT1.5S"),
    ],
)
async def test_a_table_has_a_schema_and_strings(expression: str, kind: str, cell: Any) -> None:
    """Goal: a browser has nothing to round, reorder or guess. How: table."""
    answer = await whole(engine_of(CapturedRows()), f"select {expression} as x", ResultFormat.TABLE)
    lines = [json.loads(line) for line in answer.splitlines()]
    assert lines == [[{"name": "x", "key": "x", "kind": kind}], [cell]]
