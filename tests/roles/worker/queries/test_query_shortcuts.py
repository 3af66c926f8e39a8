"""The shortcuts of SQL give the answer of the plain plan."""

from __future__ import annotations

from random import Random
from typing import Any

import datafusion
import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, write_invocation
from restate_node.protocol.partition.rows.journal_table import write_entry
from restate_node.roles.admin.sql.arrow import pa
from restate_node.roles.admin.sql.arrow_tables import batch_of
from restate_node.roles.admin.sql.engine import QueryEngine
from restate_node.roles.admin.sql.planning.plans import VOLATILE_FUNCTIONS
from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.roles.admin.sql.sources import Restriction
from restate_node.types.execution.invocations import Retention, id_text, raw_id
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.introspection import (
    LISTED_TABLES,
    SYS_INVOCATION_STATE,
    SYS_JOURNAL,
    SYS_STEPS,
)
from restate_node.types.sql_table import SqlTable
from tests.roles.admin.sql.sql_world import engine_of, rows_of, whole
from tests.roles.worker.queries.generated_queries import some_journal_query, some_query
from tests.roles.worker.queries.listed_rows import TARGETS, Leaders, some_record


async def answer_of(engine: QueryEngine, sql: str) -> list[dict[str, Any]]:
    return pa.ipc.open_stream(await whole(engine, sql, ResultFormat.ARROW)).read_all().to_pylist()


async def plain_context(leaders: Leaders, *further: SqlTable) -> Any:
    """DataFusion alone, over all rows in memory."""
    context = datafusion.SessionContext(datafusion.SessionConfig().with_target_partitions(1))
    for table in (*LISTED_TABLES.values(), SYS_INVOCATION_STATE, *further):
        names = table.known & {"id", "index", "entry_type"} if table in further else table.known
        scan, rows = leaders.open(table, Restriction(columns=names)), list[list[Any]]()
        while portion := await scan.next_rows():
            rows += portion
        context.register_record_batches(table.name, [[batch_of(table, rows, names)]])
    return context


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_generated_queries_answer_as_without_shortcuts(seed: int) -> None:
    """Goal: no shortcut changes an answer, or fails a query. How: random queries over random
    invocations with many equal times, answered by the engine and by DataFusion alone.
    """
    rng, leaders = Random(seed), Leaders(seed, indexed=3, writes=40, keys=300)
    engine, plain = engine_of(leaders), await plain_context(leaders)
    ids = plain.sql("select id from sys_invocation limit 9").to_pydict()["id"]
    for _ in range(100 if seed < 2 else 1000):
        sql = some_query(rng, ids).replace("$T", rng.choice(list(LISTED_TABLES)))
        assert await answer_of(engine, sql) == plain.sql(sql).to_pylist(), sql


def with_journals(leaders: Leaders, length: int) -> list[str]:
    """Give three neighbouring invocations a journal each, and return their ids."""
    ids, kinds = (
        [raw_id(0, uuid) for uuid in range(3)],
        (MessageType.SLEEP_COMMAND, MessageType.RUN_COMMAND),
    )
    for id in ids:
        entries = (Entry(kinds[index % 2], b"") for index in range(length))
        leaders.tables[0].write([write_entry(id, at, one, 5) for at, one in enumerate(entries)])
    return list(map(id_text, ids))


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("count", [40, 2000])
async def test_parts_of_journals_answer_as_without_shortcuts(count: int) -> None:
    """Goal: as above. How: random filters on `index`, also beyond the range of its type."""
    rng, leaders = Random(count), Leaders(0, indexed=3, writes=0)
    ids = with_journals(leaders, 10)
    leaders.tables[0].commit([write_invocation(raw_id(0, 0), some_record(rng))], 1)
    engine, plain = engine_of(leaders), await plain_context(leaders, SYS_JOURNAL, SYS_STEPS)
    for _ in range(count):
        sql = some_journal_query(rng, ids)
        assert await answer_of(engine, sql) == plain.sql(sql).to_pylist(), sql


@pytest.mark.parametrize(
    ("sql", "answered", "sent"),
    [
        ("select index from sys_journal where id = ID and index = 5", 1, 1),
        ("select index from sys_steps where id = ID and index between 4 and 7", 2, 2),
        ("select index from sys_journal where id = ID and (index = 0 or index >= 30)", 271, 271),
        ("select index from sys_journal where id = ID and entry_type = 'Command: Run'", 150, 150),
        ("select index from sys_journal limit 3", 3, 3),
        ("select id from sys_invocation where idempotency_key = 'gree'", 0, 0),
    ],
)
async def test_leaders_send_only_what_is_asked(sql: str, answered: int, sent: int) -> None:
    """Goal: filters and limits reach the leader. How: count the rows of its pages."""
    leaders = Leaders(0, indexed=3)
    sql = sql.replace("ID", repr(with_journals(leaders, 300)[1]))
    assert (len(await rows_of(engine_of(leaders), sql)), leaders.sent_rows) == (answered, sent)


@pytest.mark.medium
@pytest.mark.parametrize(
    "sql",
    [
        "select count(*) from T where pinned_service_protocol_version not in (1, 2, 3, 4)",
        "select count(*) from T where (pinned_service_protocol_version in (1, 2, 3, 4)) is null",
        "select id from T where target_service_name in (null, 'Counter') order by id",
        "select id from T where status between 'paused' and 'paused' and status = 'ready'",
        "select id from T where created_at > to_timestamp(0) and id = '2027-13-45 00:00:00.000Z'",
        "select status, count(*) from T where status = '' group by rollup(status)",
        "select status, count(*) from T group by 1 order by 1 limit 1 + 1",
        "select sum(length(status)) from T",
        "select id from T where not completed order by id",
        "select id from T where completed and stage <> 'inbox' order by id",
        "select id from T where retry_count >= 0 order by id",
        "select id from T where next_retry_at is null order by id",
        "select arrow_typeof(sum(1::decimal(5, 1))) from T",
        "select upper(status), avg(length(status)) from T group by 1 order by 1",
        "select id, (select count(id) from public.T) from T order by created_at, id limit 2",
        *(
            f"select id from T where id like '%{letter}%' order by created_at, id limit 2"
            for letter in "abcdefgh"
        ),
    ],
)
async def test_queries_at_the_edge_of_a_shortcut(sql: str) -> None:
    """Goal: as above. How: a query for each way in which a shortcut can go wrong."""
    leaders, sql = Leaders(0, indexed=3, writes=40, keys=300), sql.replace("T", "sys_invocation")
    plain = await plain_context(leaders)
    assert await answer_of(engine_of(leaders), sql) == plain.sql(sql).to_pylist()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("condition", "is_exact"),
    [
        ("target like 'Counter/%'", True),
        ("target like 'C_unter/%' and id <> ''", True),
        ("target like '%/mine/%'", True),
        ("target like 'G%/leave'", True),
        ("target like '%/leave'", False),
        ("target like 'Greeter/le_ve' or target = 'Counter/mine/add'", True),
        ("target = 'Greeter/greet'", True),
        ("target like '[CG]%' or target like '*'", True),
        ("target = 'Greeter/%'", False),
        ("target like 'Counter/%' or status = 'paused'", False),
        ("target not like 'Counter/%'", False),
        ("not (target like 'Counter/%' and status = 'paused')", False),
        ("target ilike 'counter/%'", False),
        (r"target like '\\%' or target like 'Counter\/%'", False),
        ("lower(target) like 'counter/%'", False),
        ("target like 'C%' and status in (select status from T where target like 'G%')", False),
    ],
)
@pytest.mark.parametrize("others", [0, 1000], ids=["by key", "by the index"])
async def test_leaders_select_targets(condition: str, is_exact: bool, others: int) -> None:
    """Goal: the same answer, for no more rows than it has. How: patterns, rare and frequent."""
    leaders = Leaders(0, indexed=3, writes=40, keys=300)
    record = InvocationRecord(Stage.PAUSED, replace(TARGETS[0], service="Z"), 1, 1, 1, Retention())
    for uuid, tables in enumerate(leaders.tables):
        tables.commit([write_invocation(raw_id(300 + n, uuid), record) for n in range(others)], 41)
    sql = f"select id from T where {condition} order by id".replace("T", "sys_invocation")
    wanted = (await plain_context(leaders)).sql(sql).to_pylist()
    leaders.sent_rows = leaders.by_key = 0
    assert await answer_of(engine_of(leaders), sql) == wanted
    if is_exact:
        assert leaders.sent_rows == len(wanted)
        assert not (others and leaders.by_key)


async def test_leaders_count_only_what_passes_the_filter() -> None:
    """Goal: a count costs nothing for other groups. How: count the rows of the leaders."""
    leaders = Leaders(0, indexed=3, writes=40, keys=300)
    condition = "status = 'paused' and target_service_name = 'Counter'"
    sql = f"select count(*) as n from sys_invocation where {condition}"
    assert (await rows_of(engine_of(leaders), sql))[0]["n"] > leaders.sent_rows == 3


@pytest.mark.parametrize(
    "sql",
    [
        "select count(*) as n from T where random() < 0.5",
        "select count(*) as n from T where rand() < 0.5",
        "select count(*) as n from T where uuid() < '8'",
        "select count(*) filter (where random() < 0.5) as n from T",
        "select sum(case when random() < 0.5 then 1 else 0 end) as n from T",
        "select count(distinct random()) / 2 as n from T",
        "select count(*) as n from T group by random() < 0.5",
    ],
)
async def test_a_volatile_function_is_called_for_each_row(sql: str) -> None:
    """Goal: a sample takes about half of the rows. How: one group of 200 rows in each partition;
    the bounds are more than seven standard deviations away.
    """
    leaders = Leaders(0, indexed=3, writes=0)
    record = InvocationRecord(Stage.PAUSED, TARGETS[0], 1, 1, 1, Retention())
    for uuid, tables in enumerate(leaders.tables):
        tables.commit([write_invocation(raw_id(n, uuid), record) for n in range(200)], 1)
    rows = await rows_of(engine_of(leaders), sql.replace("T", "sys_invocation"))
    assert 210 < rows[0]["n"] < 390


async def test_a_value_is_not_taken_for_a_column() -> None:
    """Goal: the count of open invocations needs no scan. How: `completed` is also a column."""
    leaders = Leaders(0, indexed=3)
    sql = "select count(*) as n from sys_invocation where status <> 'completed'"
    assert (await rows_of(engine_of(leaders), sql))[0]["n"] > 0
    assert leaders.by_key == 0


@pytest.mark.parametrize(
    ("condition", "is_open", "has_failed"),
    [
        ("not completed", True, False),
        ("stage = 'running'", True, False),
        ("effective_status in ('new', 'paused')", True, False),
        ("effective_status in ('failed', 'killed')", False, True),
        ("effective_status <> 'failed'", False, None),
    ],
)
async def test_derived_columns_select_by_the_index(
    condition: str, is_open: bool, has_failed: bool | None, monkeypatch
) -> None:
    """Goal: they need no scan of the history. How: look at the restriction of the scan."""
    leaders, seen = Leaders(0, indexed=3), list[Restriction]()
    plain = leaders.open
    monkeypatch.setattr(leaders, "open", lambda table, one: seen.append(one) or plain(table, one))
    await rows_of(engine_of(leaders), f"select id from sys_invocation where {condition}")
    [found] = seen
    assert ("completed" not in (found.statuses or ["completed"])) is is_open
    assert found.has_failed is has_failed


def test_all_volatile_functions_are_known() -> None:
    """Goal: a new one in DataFusion is noticed. How: its list of functions that are not
    deterministic, without other names of `random`, and those that are constant within a query.
    """
    context = datafusion.SessionContext(datafusion.SessionConfig().with_information_schema(True))
    sql = "select routine_name from information_schema.routines where not is_deterministic"
    constant = {"now", "today", "current_date", "current_time", "current_timestamp"}
    others = constant | {"rand", "range", "generate_series"}
    assert set(context.sql(sql).to_pydict()["routine_name"]) - others <= VOLATILE_FUNCTIONS
