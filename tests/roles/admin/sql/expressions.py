"""Rows, and seeded expressions over them, that both this engine and PostgreSQL can run."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from random import Random
from typing import Any

from restate_node.roles.admin.sql.formats import rows_of
from restate_node.roles.admin.sql.session import run_query
from restate_node.types.sql_table import Column, ColumnType, Source, SqlTable

DAY_MS = 86_400_000
START_MS = 1_767_225_600_000
COLUMNS = {
    "n": (ColumnType.UINT32, "int"),
    "a": (ColumnType.TIME, "timestamptz"),
    "b": (ColumnType.TIME, "timestamptz"),
    "d": (ColumnType.DURATION, "interval"),
    "s": (ColumnType.TEXT, "text"),
    "j": (ColumnType.TEXT, "jsonb"),
}
TABLE = SqlTable(
    "t", Source.PARTITIONS, tuple(Column(name, kind) for name, (kind, _) in COLUMNS.items())
)
_LENGTHS_MS = [0, 2506, 3_723_001, DAY_MS, DAY_MS + 1, 14 * DAY_MS + 2981, 45 * DAY_MS, -90_500_250]
_PRICES = [9.99, 10, 20.0, 19.5, 100, -2.5, 2**53 + 1, 2**53]
_TEXTS = ["", "open", "Open ", "é_%", "10", "a,b,c", "ß", "z"]
ROWS: list[list[Any]] = [
    [n, (a := START_MS + n * 2_600_000_123), a + ms, abs(ms), s, json.dumps(document)]
    for n, (ms, price, s) in enumerate(zip(_LENGTHS_MS, _PRICES, _TEXTS, strict=True))
    for document in [{"p": price, "q": 20, "s": s, "f": n % 2 == 0, "l": [n, {"x": price}]}]
] + [[8, START_MS, None, None, None, "{}"], [9, None, None, None, None, None]]

GRAMMAR = {
    "query": ["select <value> from t order by n"] * 5
    + ["select n from t where <bool> order by n"] * 4
    + [
        "select n from t order by <key> <direction>, n",
        "select n from (select n, <key> as k from t) u order by k <direction>, n",
        "select rank() over (order by <key> <direction>) from t order by n",
        "select count(*) filter (where <bool>) from t",
        "select count(*) from t group by <key> order by 1",
        "select <aggregate>(<key>) from t",
        "select n from t where n in (select n from t where <bool>) order by n",
        "select (select count(*) from t where <bool>)",
        "select m from (select n as m from t) u join t on m = n and (<bool>) order by m",
    ],
    "value": ["<bool>", "<time>", "<duration>", "<number>", "<number>", "<text>", "<decimal>"],
    "key": ["<time>", "<duration>", "<json>", "<json>", "<number>", "<text>"],
    "direction": ["asc", "desc", "desc nulls last"],
    "aggregate": ["min", "max", "count", "sum"],
    "op": ["<", "<=", "=", "<>", ">=", ">"],
    "bool": [
        "<duration> <op> <interval>",
        "<duration> <op> <interval>",
        "<interval> <op> <duration>",
        "<interval> <op> <interval>",
        "<duration> <op> <duration>",
        "<duration> between <interval> and <interval>",
        "<duration> not in (<interval>, <interval>)",
        "<duration> is distinct from <interval>",
        "<time> <op> <time>",
        "<time> <op> <moment>",
        "<json> <op> <json>",
        "<price> <op> «<literal>»",
        "<price> between «<literal>» and «<literal>»",
        "<price> in («<literal>», «<literal>»)",
        "<price> <op> '<literal>'",
        "<number> <op> <literal>",
        "<text> <op> <text>",
        "<text> like <pattern>",
        "<text> ilike <pattern>",
        "<text> not in ('open', <text>)",
        "<key> is null",
        "<decimal> <op> <literal>",
        "not (<bool>)",
        "(<bool>) or (<bool>)",
    ],
    "interval": ["interval '<length>'"] * 4
    + ["'<length>'::interval", "interval '1' day", "interval '<length>' + interval '<length>'"],
    "length": [
        *["1 day", "24 hours", "2 weeks", "1 month", "1 year", "1.5 days", "1 day 1 millisecond"],
        *["90 minutes", "2.506 seconds", "2505500 microseconds", "-1 day", "45 days"],
    ],
    "duration": ["d", "b - a", "b - a", "a - b", "d + <interval>", "coalesce(d, <interval>)"],
    "moment": [
        *["'2026-03-02'", "'2026-01-31 02:13'", "'2026-01-31T02:13:20.123Z'"],
        *["'2026-01-31 02:13:20.1235'", "'2026-01-31 04:13:20.123+02:00'", "date '2026-01-01'"],
    ],
    "time": [
        *["a", "b", "b", "a + <interval>", "b - <interval>", "a + d", "date_trunc('<unit>', b)"],
        *["coalesce(b, a)", "greatest(a, b)", "to_timestamp(n * 1000.5)", "b::date"],
    ],
    "unit": ["year", "quarter", "month", "week", "day", "hour", "minute", "second"],
    "field": ["epoch", "day", "hour", "minute", "second", "milliseconds", "microseconds"],
    "number": [
        *["extract(<field> from <duration>)", "date_part('<field>', <duration>)"],
        *["extract(<field> from <time>)", "extract(<unit> from <time>)", "extract(dow from b)"],
        *[
            "extract(isodow from b)",
            "extract(doy from b)",
            "extract(hour from b at time zone 'Asia/Tokyo')",
            "extract(<field> from <interval>)",
        ],
        *["(<price>)::float", "(<price>)::bigint", "(j->>'p')::float", "length(<text>)"],
        *["strpos(<text>, 'p')", "n / 3", "n % 3", "n - 5", "nullif(n, 2)", "b::date - a::date"],
    ],
    "decimal": [
        *["<exact> + <exact>", "<exact> * <exact>", "<exact> - n", "round(<exact>, 1)"],
        *["round(<exact>)", "floor(<exact>)", "<exact> / 3", "<exact>::int", "<literal>::bigint"],
        *["<exact>::numeric(20, 1)", "round(<literal>)", "abs(<exact>)"],
    ],
    "exact": ["'19.99'::numeric", "'-2.5'::numeric(10, 2)", "'0.25'::numeric", "n::numeric"],
    "literal": ["10", "20", "9.99", "19.5", "-2.5", "0", "1e2", "9007199254740993"],
    "price": ["j->'p'", "j->'p'", "j->'l'->1->'x'", "j->'nothing'"],
    "json": ["<price>", "<price>", "j->'q'", "j->'s'", "j->'f'", "j->'l'->0"],
    "text": [
        *["s", "s", "j->>'s'", "j->>'f'", "lower(<text>)", "trim(<text>)", "(<text>) || s"],
        *["concat(s, n)", "substr(s, 2, 2)", "substr(s, 0, 2)", "left(s, -1)", "nullif(s, '')"],
        *["split_part(s, ',', 2)", "replace(s, 'p', '')", "coalesce(s, 'none')", "lpad(s, 3, 'x')"],
        *[
            "n::text",
            "(j->'q')::text",
            "(j->'s')::text",
            "b::text",
            "d::text",
            "to_char(b, 'YYYY')",
        ],
    ],
    "pattern": ["'o%'", "'%\\_\\%'", "'_'", "''", "'%N_'"],
}
"""«5» is a number beside JSON, which PostgreSQL wants in quotes."""


def queries(seed: int, count: int) -> Iterator[tuple[str, str]]:
    """Distinct queries, each in the spelling of this engine and of PostgreSQL."""
    rng, seen = Random(seed), set[str]()

    def expand(text: str) -> str:
        return re.sub(r"<([a-z]+)>", lambda rule: expand(rng.choice(GRAMMAR[rule[1]])), text)

    while len(seen) < count:
        if (text := expand("<query>")) not in seen:
            seen.add(text)
            yield re.sub("[«»]", "", text), re.sub("[«»]", "'", text)


def batches(sql: str, rows: list[list[Any]] = ROWS) -> list[Any]:
    def read(table: SqlTable, restriction: Any) -> Iterator[list[list[Any]]]:
        columns = restriction.columns
        yield rows if columns is None else table.narrowed(rows, table.ordered(columns))

    return list(run_query(sql, [TABLE], read, 2**30).batches)


def answer(sql: str, rows: list[list[Any]] = ROWS) -> list[Any]:
    """The first column, as clients of JSON get it."""
    found = (row for batch in batches(sql, rows) for row in rows_of(batch))
    return [next(iter(row.values()), None) for row in found]
