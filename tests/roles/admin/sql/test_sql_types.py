"""Computed columns have the types and the JSON that Restate's server 1.8.1 returns."""

from __future__ import annotations

import pyarrow as pa
import pytest

from restate_node.roles.admin.sql.result_types import ResultFormat
from tests.roles.admin.sql.sql_world import CapturedRows, engine_of, whole


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("sum(value_length) / 1024 from state", "0.0263"),
        ("value_length / 7 from state where key = 'b'", "2.1428"),
        ("value_length - 100 from state where key = 'b'", "-85"),
        ("value_length * 1.5 from state where key = 'b'", "22.5"),
        ("count(*) / 2 from state", "2"),
        ("cast(0 as decimal(20,10))", "0.0000000000"),
        ("cast('0.00000001' as decimal(20,10))", "0.0000000100"),
        ("cast(0.1 as real)", "0.1"),
        ("arrow_cast(0.1, 'Float16')", "0.099975586"),
        ("arrow_cast(cast(0.1 as real), 'Dictionary(Int32, Float32)')", "0.1"),
        ("time '12:30:01.5'", '"12:30:01.500"'),
        ("time '12:30:01.123456789'", '"12:30:01.123456789"'),
        ("arrow_cast(time '12:30:01', 'Time32(Second)')", '"12:30:01"'),
        ("arrow_cast(86400000, 'Date64')", '"1970-01-02T00:00:00"'),
        (
            "timestamp '2026-01-02 03:04:05' at time zone 'Europe/Berlin'",
            '"2026-01-02T03:04:05+01:00"',
        ),
        (
            "timestamp '2026-07-02 03:04:05.25' at time zone '-05:30'",
            '"2026-07-02T03:04:05.250-05:30"',
        ),
        ("arrow_cast('1 year 2 months', 'Interval(YearMonth)')", '"1 years 2 mons"'),
        ("arrow_cast('1 day 2 hours', 'Interval(DayTime)')", '"1 days 2 hours"'),
        ("arrow_cast('1.5 seconds', 'Interval(DayTime)')", '"1.500 secs"'),
    ],
)
async def test_values_in_json(expression: str, text: str) -> None:
    """Goal: no value is cast to a type of the plan before coercion. How: compare the bytes."""
    value, separator, rest = expression.partition(" from ")
    answer = await whole(engine_of(CapturedRows()), f"select {value} as v{separator}{rest}")
    assert answer.decode() == f'{{"rows":[{{"v":{text}}}]}}'


@pytest.mark.parametrize("condition", ["true", "false", "key = 'none'"])
async def test_the_type_does_not_depend_on_the_rows(condition: str) -> None:
    """Goal: an Arrow client gets the same schema for an empty answer."""
    sql = f"select value_length / 3 as v from state where {condition}"
    answer = await whole(engine_of(CapturedRows()), sql, ResultFormat.ARROW)
    assert pa.ipc.open_stream(answer).schema.types == [pa.decimal128(24, 4)]
