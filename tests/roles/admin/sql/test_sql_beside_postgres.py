"""Each answer equals that of a real PostgreSQL, or is refused, or the manual lists its difference.

`SQL_SEEDS=20` runs more seeds.
"""

from __future__ import annotations

import os
import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import psycopg
import pyarrow as pa
import pytest

from restate_node.roles.admin.sql.errors import QueryError
from tests.manual.pages import manual_page
from tests.manual.test_transactions_page import postgres as postgres
from tests.roles.admin.sql.expressions import COLUMNS, ROWS, batches, queries

QUERIES = 600
LISTED = {
    "a cast to an integer or a decimal drops further digits": r"(\d|numeric(\(.*\))?)::(big)?int",
    "a quotient of decimals": r"numeric(\(.*\))? / 3",
    "has no quotes": r"\(j->'s'\)::text",
    "a time or a duration as text": r"\b[bd]::text",
    "times have milliseconds": r"[-+] (interval )?'\d+ microseconds'",
}
"""For each difference, the words of the manual's row, and the queries that it may affect."""


def comparable(value: Any) -> Any:
    match value:
        case pa.MonthDayNano(months, days, nanoseconds):
            years, months = divmod(months, 12)  # psycopg reads a year as 365 days.
            return timedelta(years * 365 + months * 30 + days, microseconds=nanoseconds // 1000)
        case datetime():
            return value.replace(tzinfo=value.tzinfo or UTC)
        case date():
            return datetime(value.year, value.month, value.day, tzinfo=UTC)
        case Decimal() | float():
            return pytest.approx(float(value), rel=1e-15, abs=1e-12)
        case _:
            return value


def fill(database: psycopg.Connection) -> None:
    database.execute("set timezone = 'UTC'")
    database.execute(f"create table t ({', '.join(f'{n} {k}' for n, (_, k) in COLUMNS.items())})")
    epoch = datetime.fromtimestamp(0, UTC)
    for n, *times_ms, s, j in ROWS:
        a, b, d = (None if ms is None else timedelta(milliseconds=ms) for ms in times_ms)
        row = n, None if a is None else epoch + a, None if b is None else epoch + b, d, s, j
        database.execute("insert into t values (%s, %s, %s, %s, %s, %s)", row)


def test_the_manual_lists_each_difference() -> None:
    """Goal: the comparison excuses nothing else. How: find the words of each row."""
    assert [words for words in LISTED if words not in manual_page("operations")] == []


@pytest.mark.slow
@pytest.mark.usefixtures("postgres")
@pytest.mark.parametrize("seed", range(int(os.environ.get("SQL_SEEDS", "1"))))
def test_answers_are_those_of_postgres(seed: int) -> None:
    """Goal: no plausible wrong answer. How: generated queries over equal rows."""
    wrong, equal = [], 0
    with psycopg.connect(autocommit=True) as database:
        fill(database)
        for ours, theirs in queries(seed, QUERIES):
            try:
                right = [value for (value,) in database.execute(theirs)]
                found = [value for batch in batches(ours) for value in batch[0].to_pylist()]
            except (
                psycopg.ProgrammingError,
                psycopg.DataError,
                psycopg.NotSupportedError,
                QueryError,
            ):
                continue
            if all_equal(found, right):
                equal += 1
            elif not any(re.search(pattern, ours) for pattern in LISTED.values()):
                wrong.append(f"{ours}\n  here: {found}\n  there: {right}")
    assert not wrong, "\n".join(wrong)
    assert equal > QUERIES * 0.7, "a refusal is no answer to the usual forms"


def all_equal(found: list[Any], right: list[Any]) -> bool:
    plain = [float(one) if isinstance(one, Decimal) else one for one in found]
    plain = [one if isinstance(one, float) else comparable(one) for one in plain]
    return plain == list(map(comparable, right))
