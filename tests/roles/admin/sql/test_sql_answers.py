"""Forms that DataFusion alone answers wrongly. `test_sql_beside_postgres` looks for more."""

from __future__ import annotations

from typing import Any

import pytest

from restate_node.roles.admin.sql.errors import QueryError
from tests.roles.admin.sql.expressions import answer, batches

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(
    ("rest", "numbers"),
    [
        ("where b - a > interval '1 day'", [4, 5, 6]),
        ("where now() - (now() - d) >= INTERVAL '2 weeks'", [5, 6]),
        ("where interval '1 month' < d", [6]),
        ("where d = '1 day'::interval or d = cast('45 days' as interval)", [3, 6]),
        ("where d > interval '1' day + interval '1 hour'", [5, 6, 7]),
        ("where b - a < -(interval '1 day')", [7]),
        ("where d not between interval '1 second' and interval '1 month'", [0, 6]),
        ("where d in (interval '24 hours', interval '45 days')", [3, 6]),
        ("where a + interval '1 month' = '2026-02-01 00:00'", [0, 8]),
        ("where d + interval '24 hours' > interval '2 days'", [4, 5, 6, 7]),
        ("where extract(epoch from b - a) between 2.5 and 2.6", [1]),
        ("where extract(hour from d) = 1 and date_part('mins', d) = 2", [2]),
        ("where extract(second from d) = 2.981 and extract(milliseconds from b) = 43596", [5]),
        ("where j->'p' > 10 and j->'p' <= 100", [2, 3, 4]),
        ("where -2.5 = j->'p' or json_get(j, 'p') in (20, 9.99)", [0, 2, 5]),
        ("where j->'p' = 9007199254740993", [6]),
        ("where j->'p' = j->'q'", [2]),
        ("where j->'s' > 0", []),
        ("where j->'s' = 'open' or j->'f' = true and n < 2", [0, 1]),
        ("where (j->'p')::float < 99 and (j->'l'->1->'x')::bigint = 20", [2, 3]),
        ("where (j->'p')::float = 9.99 and cast(j->>'p' as FLOAT) = 9.99", [0]),
        ("where (j->'p')::text = '19.5'", [3]),
        ("where n in (select n from t where j->'s' = 'open' and d < interval '1 day')", [1]),
        ("order by j->'p' desc nulls last limit 5", [6, 7, 4, 2, 3]),
        ("order by (j->'p') limit 3", [5, 0, 1]),
        ("order by j->'s' limit 3", [0, 4, 2]),
    ],
)
def test_the_right_rows(rest: str, numbers: list[int]) -> None:
    """Goal: filters and orders. How: table."""
    assert answer(f"select n from t {rest}") == numbers


@pytest.mark.parametrize(
    ("sql", "values"),
    [
        ("select j->'p' as p from t where n < 4 order by p desc", [20.0, 19.5, 10, 9.99]),
        ("select p from (select j->'p' p from t) where p between 0 and 10", [9.99, 10]),
        ("select p::bigint as p from (select (j->'p')::float p from t) order by p limit 1", [-2]),
        ("select distinct j->'p' as p from t where n < 4 order by p", [9.99, 10, 19.5, 20.0]),
        ("select count(*) filter (where d > interval '1 day') from t", [4]),
        ("select count(*) from t where n < 3 group by j->'f' order by j->'f'", [1, 2]),
        (
            "select max(extract(hour from d)) as p from (select d, j->'p' as p from t) order by p",
            [1],
        ),
        ("select first_value(n order by j->'p' desc nulls last) filter (where n < 6) from t", [4]),
        ("select distinct on (j->>'f') n from t where n < 6 order by j->>'f', j->'p'", [5, 0]),
        ("select to_char(d, 'ISO8601') from t where n = 1", ["PT2.506S"]),
        ("select to_char(d, 'pretty') from t where n = 1", ["0 days 0 hours 0 mins 2.506 secs"]),
        ("select distinct on (j->'f') n from t where n < 6 order by j->'f', a desc", [5, 4]),
        ("select interval '25 hours' > interval '1 day'", [True]),
        ("select array_sort(array_agg((j->'p')::float)) from t where n < 3", [[9.99, 10, 20]]),
        ("select array_agg(j->'p' order by j->'p' desc) from t where n < 3", [[20, 10, 9.99]]),
        ("select array_reverse(array[coalesce(j->'x', j->'p')])[1] from t where n = 1", [10]),
        ("select interval '1 day'", ["1 days"]),
        ("select extract(minute from d) / 60 from t where n = 7", [0]),
        ("select extract(minute from d) / 60.0 from t where n = 7", [8 / 60]),
    ],
)
def test_the_right_values(sql: str, values: list[Any]) -> None:
    """Goal: names of values, groups and constants. How: table."""
    assert answer(sql) == values


@pytest.mark.parametrize("other", ["NaN", "-Infinity", '"\\ud83d"'])
def test_what_json_lacks_hides_no_other_field(other: str) -> None:
    """Goal: documents as Python's SDK stores them. How: read around such a value, and itself."""
    document = f'{{"a": "NaN \\ud83d\\ude00", "x": {other}, "z": 1}}'
    sql = "select concat_ws('|', j->>'a', j->>'x', j->>'z') from t"
    shown = "\ufffd" if "ud83d" in other else other
    assert answer(sql, [[0, None, None, None, None, document]]) == [f"NaN 😀|{shown}|1"]


@pytest.mark.parametrize(
    ("sql", "advice"),
    [
        ("select n from t where d + interval '1 day' > d", "write hours"),
        ("select ifnull(j->'p', 0) from t", "->>"),
        ("select max(x) from (select coalesce(d, interval '1 day') x from t)", "write hours"),
        ("select d is distinct from d + s::interval from t", "write hours"),
        ("select n from t where d > '1 day'", "write interval '1 day'"),
        ("select n * interval '1 day' from t", "compute with seconds"),
        ("select d / 2 from t", "compute with seconds"),
        ("select extract(hour from interval '25 hours')", "use a difference of times"),
        ("select to_char(a, 'YYYY') from t", "strftime"),
        ("select j->'p' from t order by 1", "cast it"),
        ("select max(j->'p') from t", "cast it"),
        ("select p::float from (select j->'p' as p from t)", "cast it"),
        ("select count(*) filter (where j->'p' > n) from t", "cast it"),
        ("select 1 from t where exists (select 1 from t u where u.j->'p' > t.n)", "cast it"),
        ("select (select count(*) from t where j->'p' > n)", "cast it"),
        ("select array_agg(n order by s, u.p desc) from (select *, j->'p' p from t) u", "cast it"),
        ("select distinct on (s) n from (select *, j->'p' p from t) u order by s, u.p", "cast it"),
        ("select distinct on (s) j->'p' > n from t", "cast it"),
        ("select string_agg(s, ',' order by d + interval '1 day') from t", "write hours"),
        ("select n from t where d > any(array[interval '1 day'])", "write hours"),
        ("select n from t where d = any(array[interval '1 day'])", "write hours"),
        ("select n from t join (select interval '1 day' d) u using (d)", "write hours"),
        ("select array_sort(array_agg(j->'p')) from t", "cast it"),
        ("select list_sum(l) from (select array_agg(j->'p') l from t)", "cast it"),
        ("select (select array_distinct(array_agg(j->'p')) from t)", "cast it"),
        ("select array_agg(j->'p') l from t group by s order by l", "cast it"),
        ("select max(struct(j->'p')) from t", "cast it"),
        ("select array[j->'p']::float[] from t", "cast it"),
        ("select string_agg(j->'p', ',') from t", "cast it"),
        ("select (j->'p') || '€' from t", "cast it"),
        ("select list_max(array[interval '25 hours', interval '1 day'])", "write hours"),
        ("select array_sort(array[interval '25 hours', interval '1 day'])", "write hours"),
        ("select array[interval '24 hours'] @> array[interval '1 day']", "write hours"),
        ("select n from t where j->'p' > '10'", "without quotes"),
        ("select n from t order by j->'l'", "have no order"),
    ],
)
def test_the_rest_is_refused_with_advice(sql: str, advice: str) -> None:
    """Goal: no wrong answer. How: table."""
    with pytest.raises(QueryError, match=advice):
        answer(sql)


def test_a_correction_renames_no_column() -> None:
    """Goal: readers find their columns. How: two without an alias."""
    [batch] = batches("select extract(hour from d), j->'p' > 1 from t")
    assert batch.schema.names == ['date_part(Utf8("HOUR"),t.d)', "j -> 'p' > Int64(1)"]
