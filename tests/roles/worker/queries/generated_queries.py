"""Random queries of the shapes for which SQL has shortcuts, and of shapes that only look alike.

Each query has exactly one right answer: lists are ordered by a unique column, and no aggregate
picks an arbitrary row.
"""

from __future__ import annotations

from random import Random

TEXTS = {
    "status": ["completed", "paused", "invoked", "running", "ready", "pending", "suspended"],
    "target_service_name": ["Greeter", "Counter", "X", "", 'a"b\\'],
    "target_handler_name": ["greet", "leave", "add", "2027-13-45 00:00:00.000Z"],
    "completion_result": ["success", "failure"],
    "pinned_deployment_id": ["dp_1", "dp_2", "dp_3", "dp_4", "dp_5"],
}
"""The columns by which leaders count, with values that occur and values that do not."""
OTHER_TEXTS = {
    "target_service_key": ["m", "yours", ""],
    "effective_status": ["succeeded", "failed", "killed", "new", "ready", "paused", "scheduled"],
    "stage": ["finished", "inbox", "running", "paused"],
    "scope": ["acme", ""],
    "idempotency_key": ["greet", "gree", "ü", ""],
    "target": ["Greeter/greet", "Counter/mine/add"],
}
TIMES = ["created_at", "modified_at", "completed_at"]
NUMBERS = ["journal_size", "pinned_service_protocol_version"]
AGGREGATES = [
    "count(*)",
    "count(*)",
    "count(pinned_deployment_id)",
    "count(distinct status)",
    "count(*) filter (where status = 'completed')",
    "sum(case when completion_result = 'failure' then 1 else 0 end)",
    "sum(length(status))",
    "sum(distinct length(status))",
    "cast(sum(cast(ascii(status) as decimal(5, 1))) as text)",
    "avg(length(status))",
    "max(target_handler_name)",
    "min(created_at)",
    "min(created_at) filter (where status = 'paused')",
    "max(created_at)",
]
ATTEMPTS = [
    "sys_invocation_state",
    "(select id, in_flight from sys_invocation_state)",
    "(select id, in_flight from sys_invocation_state where in_flight)",
    "(select id, bool_or(in_flight) as in_flight from sys_invocation_state group by id)",
    "(select id, in_flight from sys_invocation_state union all select id, true from $T)",
]


def some_query(rng: Random, ids: list[str]) -> str:
    """A query of the table `$T`, which has these ids."""
    condition = _condition(rng, TEXTS | OTHER_TEXTS | {"id": ids}, depth=2)
    match rng.choice(["count", "count", "join", "list", "list", "keys", "all"]):
        case "count":
            return _count(rng, _condition(rng, TEXTS, depth=2) if rng.random() < 0.8 else condition)
        case "join":
            return (
                f"select t.status, s.in_flight, count(*) as n from $T t left join "
                f"{rng.choice(ATTEMPTS)} s on s.id = t.id group by 1, 2 order by 1, 2"
            )
        case "list":
            return _list(rng, condition)
        case "keys":
            status = rng.choice(["status", "status", "id || $T.status", "rollup(status)"])
            return (
                f"select target_service_name, first_value(target_service_ty){_beside(rng)} from $T "
                f"group by target_service_name, target_service_key, {status} order by 1"
            )
        case _:
            return f"select id from $T where {condition} order by id"


def some_journal_query(rng: Random, ids: list[str]) -> str:
    """A query of a few positions in the journals of these invocations."""
    numbers = [*map(str, range(12)), "-1", "2.5", str(2**32 - 2), str(2**32 - 1), str(2**40)]
    one, two, three = (_comparison(rng, "index", numbers) for _ in range(3))
    kind = _comparison(rng, "entry_type", ["'Command: Sleep'", "'Command: Run'", "'7'"])
    form = rng.choice(["{0}", "{0} and {1}", "({0} or {1}) and {2}", "{0} and {3}", "{0} or {3}"])
    listed = ", ".join(f"'{one}'" for one in rng.sample(ids, rng.choice([1, 2])))
    table = "sys_journal" if "{3}" in form else rng.choice(["sys_journal", "sys_steps"])
    condition = form.format(one, two, three, kind)
    return f"select id, index from {table} where id in ({listed}) and ({condition}) order by 1, 2"


def _count(rng: Random, condition: str) -> str:
    groups = rng.sample([*TEXTS, "upper(status)"], rng.randrange(3))
    values = [f"{aggregate} as a{at}" for at, aggregate in enumerate(rng.sample(AGGREGATES, 2))]
    grouping = ", ".join(groups)
    if rng.random() < 0.2:  # after `where x = …`, DataFusion itself sorts a rollup of x wrongly
        grouping, condition = f"rollup({grouping})", rng.choice(["true", "status like 'x%'"])
    sql = f"select {', '.join(groups + values)} from $T where {condition}"
    if not groups:
        return sql
    sql += f" group by {grouping}"
    sql += rng.choice(["", "", " having count(*) > 1"])
    sql += f" order by {', '.join(str(at + 1) for at in range(len(groups + values)))}"
    return sql + rng.choice(["", "", " limit 2", " limit 2 offset 1", " offset 1", " limit 1 + 1"])


def _list(rng: Random, condition: str) -> str:
    time, direction = rng.choice(TIMES[:2]), rng.choice(["asc", "desc"])
    swapped = "modified_at created_at, created_at modified_at"
    source = rng.choice(
        [
            "$T",
            "$T",
            "(select * from $T order by id limit 20)",
            f"(select id, {swapped} from $T where {condition})",
            "$T left join (select id as other from sys_invocation_state) s on other = id",
        ]
    )
    if swapped in source:
        condition = "true"
    condition = rng.choice([condition, f"({condition}) and id like '%{rng.choice('abcde')}%'"])
    return (
        f"select id{_beside(rng)} from {source} where {condition} order by {time} {direction}, id "
        f"limit {rng.randrange(1, 6)}{rng.choice(['', '', ' offset 2'])}"
    )


def _beside(rng: Random) -> str:
    """Sometimes a second scan of the same table, which needs all its rows."""
    table = rng.choice(["$T", "public.$T"])
    return f", (select count(id) from {table}) n" if rng.random() < 0.3 else ""


def _condition(rng: Random, texts: dict[str, list[str]], depth: int) -> str:
    if depth == 0 or rng.random() < 0.4:
        is_text = "id" not in texts or rng.random() < 0.6
        return _comparison(rng, *(_texts(rng, texts) if is_text else _times_or_numbers(rng)))
    left, right = (_condition(rng, texts, depth - 1) for _ in range(2))
    form = rng.choice(["({} and {})", "({} or {})", "not ({} and {})", "({} or {}) is not true"])
    return f"({form.format(left, right)})"


def _texts(rng: Random, texts: dict[str, list[str]]) -> tuple[str, list[str]]:
    column = rng.choice(list(texts))
    return column, [f"'{text}'" for text in texts[column]]


def _times_or_numbers(rng: Random) -> tuple[str, list[str]]:
    if rng.random() < 0.6:
        return rng.choice(TIMES), [f"'1970-01-01T00:00:00.00{ms}Z'" for ms in range(7)]
    return rng.choice(NUMBERS), [str(number) for number in range(7)]


def _comparison(rng: Random, column: str, values: list[str]) -> str:
    listed = ", ".join(rng.choices([*values, *values, "null"], k=rng.randrange(1, 8)))
    one, other = rng.choices(values, k=2)
    return rng.choice(
        [
            *(f"{column} {sign} {one}" for sign in ("=", "=", "<>", "<", ">=")),
            f"{column} in ({listed})",
            f"{column} not in ({listed})",
            f"{column} between {one} and {other}",
            f"({column} is distinct from {one})",
            f"{column} is null",
            f"{column} is not null",
        ]
    )
