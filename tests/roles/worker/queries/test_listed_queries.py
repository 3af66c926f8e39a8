"""Queries of invocations answer the same with an index and without."""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, write_invocation
from restate_node.roles.worker.queries.introspection import read_rows
from restate_node.types.execution.invocations import Retention, raw_id
from restate_node.types.introspection import LISTED_TABLES
from restate_node.types.messages.invocations import Reading, ReadRows
from tests.roles.admin.sql.sql_world import engine_of, rows_of
from tests.roles.worker.queries.listed_rows import TARGETS, Leaders, P, Tables, view_of

AT = "1970-01-01 00:00:00.00"
LISTS = [
    "select id, status from T order by created_at desc, id limit 5",
    "select id, status from T order by created_at, id limit 4 offset 3",
    "select created_at from T order by created_at desc limit 9 offset 2",
    "select modified_at from T where target like 'C%' order by modified_at limit 6",
    "select id from T where status <> 'completed' order by created_at desc, id limit 7",
    "select id from T where status = 'completed' and target_service_name in ('Greeter', 'X')"
    " order by created_at desc, id limit 7",
    "select id from T where target like 'C%' order by created_at desc, id limit 7",
    "select id from T where target like 'C%' and status <> 'paused'"
    " order by created_at, id limit 2",
    "select id from T where target like 'X%' order by created_at desc limit 2",
    "select t.id from T t left join (select id as other from sys_invocation_state) s"
    " on t.id = s.other order by t.created_at desc, t.id limit 6",
    "select t.id from T t left join (select id as other, in_flight from sys_invocation_state) s"
    " on t.id = s.other where s.in_flight = false or t.status = 'paused'"
    " order by t.created_at desc, t.id limit 3",
    "select id from T where status not in ('completed', 'paused') order by id",
    "select id from T where target_handler_name = 'leave' order by id",
    "select id from T where target_service_name = 'Counter' order by id",
    "select id from T where target_service_name in ('Counter', 'X') and status <> 'paused'"
    " order by id",
    "select id from T where completion_result = 'failure' order by id",
    "select id from T where completion_result = 'failure' and lower(completion_failure) like '%no'"
    " order by created_at desc, id limit 3",
    "select id from T where target_handler_name in ('leave', 'add')"
    " and completion_result = 'success'"
    " order by created_at, id limit 3",
    f"select id from T where created_at > '{AT}1Z' order by created_at desc, id limit 60",
    f"select id from T where created_at <= '{AT}1Z' order by created_at desc, id limit 5",
    f"select id from T where created_at >= '{AT}1Z' and created_at < '{AT}3Z' order by id",
    f"select id from T where created_at = '{AT}2Z' and target like '%e' order by id",
    f"select id, completed_at from T where completed_at >= '{AT}6Z' order by id",
    f"select count(*) filter (where completion_result = 'failure') as n from T where"
    f" status = 'completed' and completed_at >= '{AT}4Z' and completed_at < '{AT}9Z'",
    "select id, modified_at as created_at from T order by created_at, id limit 4",
    "select id, date_trunc('second', created_at) as created_at from T order by 2, id limit 4",
    "select target_service_name as s, target_service_key as k, status,"
    " first_value(target_service_ty) as ty, 0 as n from T"
    " where status != 'pending' and target_service_name in ('Counter', 'X')"
    " group by target_service_name, target_service_key, status order by 1, 2, 3",
    "select id from T where pinned_deployment_id in ('dp_1') order by modified_at desc, id limit 9",
    "select id from T where pinned_deployment_id = 'dp_2' and status = 'completed'"
    " order by created_at desc, id limit 2",
]
SCANS = [sql for sql in LISTS if "date_trunc" in sql]
FREE = [sql for sql in LISTS if "order by id" in sql or "completed_at" in sql or "first_" in sql]
"""Their rows come in any order, so each leader reads them as it costs less."""
BUCKET = """case when ss.status = 'inboxed' then 'pending'
    when ss.status = 'invoked' and sis.in_flight is true then 'running'
    when ss.status = 'invoked' and sis.retry_count > 0 then 'backing-off'
    when ss.status = 'invoked' then 'ready'
    when ss.completion_result = 'failure' then 'failed' else ss.status end"""
COUNTS = [
    "select count(*) as n from T",
    "select count(*) as n from T where status <> 'completed'",
    "select target_service_name, status, count(*) as n from T group by 1, 2 order by 1, 2",
    "select completion_result, count(1) as n from T where status = 'completed'"
    " group by 1 order by 1",
    "select target_handler_name, sum(case when status = 'completed' then 1 else 0 end) as n from T"
    " group by 1 order by 1",
    "select pinned_deployment_id as d, count(1) as n from T where status != 'completed'"
    " and pinned_deployment_id = 'dp_1' group by 1 order by 1",
    "select count(1) as n from T where pinned_deployment_id != 'dp_1'"
    " or pinned_deployment_id is null",
    "select count(distinct status) as n, max(target_service_name) as m from T",
    "select count(*) as n from (select * from T limit 1000) where status = 'paused'",
    "select status, count(*) as n from T group by 1 having count(*) > 1 order by 2 desc, 1 limit 3",
    "select target_service_name, min(created_at) as at, count(*) as n from T group by 1 order by 1",
]
JOINS = [
    f"select ss.target_service_name as service, {BUCKET} as bucket, count(1) as n"
    f" from T ss left join sys_invocation_state sis on sis.id = ss.id"
    f" group by ss.target_service_name, {BUCKET} order by 1, 2",
    "select count(1) as n from T ss left join (select id as other, in_flight from"
    " sys_invocation_state) sis on sis.other = ss.id where sis.in_flight is not true",
]


@pytest.mark.slow_after(10)
@pytest.mark.medium
@pytest.mark.parametrize("sql", LISTS + COUNTS)
async def test_a_query_answers_the_same_with_an_index(sql: str) -> None:
    """Goal: the index does not change results, and these queries cost the same with any history.
    How: random invocations in three partitions, whose leaders all have an index, one has none, or
    none has one; with all indexes no page is read by key.
    """
    for seed, table in enumerate(LISTED_TABLES):
        sources = [Leaders(seed, indexed) for indexed in (3, 2, 0)]
        answers = [await rows_of(engine_of(source), sql.replace("T", table)) for source in sources]
        assert answers[0] == answers[1] == answers[2]
        assert sql in FREE or (sources[0].by_key == 0) == (sql not in SCANS)


@pytest.mark.medium
@pytest.mark.parametrize("sql", LISTS + COUNTS + JOINS)
async def test_a_new_cluster_has_no_invocations(sql: str) -> None:
    """Goal: queries also answer when no row matches. How: the same ones, without invocations."""
    sources = [Leaders(0, indexed, writes=0) for indexed in (3, 0)]
    asked = sql.replace("T", "sys_invocation_status")
    answers = [await rows_of(engine_of(source), asked) for source in sources]
    assert answers[0] == answers[1]


@pytest.mark.parametrize("sql", JOINS)
async def test_invocations_are_counted_beside_their_attempts(sql: str) -> None:
    """Goal: the web interface's overview costs the same with any history. How: as above."""
    for seed in range(3):
        sources = [Leaders(seed, indexed) for indexed in (3, 2)]
        asked = sql.replace("T", "sys_invocation_status")
        answers = [await rows_of(engine_of(source), asked) for source in sources]
        assert answers[0] == answers[1]
        assert [source.by_key > 0 for source in sources] == [False, True]


def test_leaders_read_by_key_if_many_rows_pass() -> None:
    """Goal: the index does not make long lists slower. How: 20 calls of one service and one call of
    another; ask for either service, and for the first or all milliseconds of the first service.
    """
    tables = Tables(Random(0), 1, writes=0)
    for number in range(21):
        target = TARGETS[0] if number else TARGETS[2]
        record = InvocationRecord(Stage.PAUSED, target, number, number, 1, Retention())
        tables.commit([write_invocation(raw_id(number, 1), record)], number + 1)
    view = view_of(tables, tables.index, Random(0))
    for service, before_ms, number, reading in [
        ("Counter", 99, 1, Reading.NEWEST_FIRST),
        ("Greeter", 3, 2, Reading.NEWEST_FIRST),
        ("Greeter", 99, 20, Reading.BY_KEY),
    ]:
        request = ReadRows(P, "sys_invocation", service=service, created_before_ms=before_ms)
        page = read_rows(view, replace(request, reading=Reading.SELECTED))
        assert (len(page.rows), page.reading) == (number, reading)
