"""Each SQL column that the manual describes gets a value, although a higher layer computes it.

`SqlTable.row` rejects a value without a column. It cannot reject a column without a value, because
many values exist only in some rows. So this test reads the code that makes the rows.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache

import pytest

from restate_node.types.cluster_tables import CLUSTER_TABLES
from restate_node.types.introspection import USER_TABLES, SqlTable
from tests.conventions.sources import functions, of_package

MODULES = ("/roles/worker/queries/", "/roles/admin/sql/", "/node/serving/node_rows.py")
MAKERS = {
    "sys_invocation": "_INVOCATION_COLUMNS",
    "sys_invocation_status": "_STATUS_COLUMNS",
    "sys_invocation_state": "_RUN_COLUMNS",
    "sys_journal": "_ENTRY_COLUMNS",
    "sys_journal_events": "_EVENT_COLUMNS",
    "sys_steps": "_STEP_COLUMNS",
    "state": "_STATE_COLUMNS",
    "sys_inbox": "_INBOX_COLUMNS",
    "sys_keyed_service_status": "_HOLDER_COLUMNS",
    "sys_promise": "_PROMISE_COLUMNS",
    "sys_vqueues": "_QUEUE_ENTRY_COLUMNS",
    "sys_vqueue_entry_status": "_QUEUE_ENTRY_COLUMNS",
    "sys_vqueue_meta": "_QUEUE_COLUMNS",
    "sys_scheduler": "_SCHEDULER_COLUMNS",
    "sys_user_limits": "_COUNTER_COLUMNS",
    "sys_locks": "_LOCK_COLUMNS",
    "sys_service": "_service_rows",
    "sys_deployment": "_deployment_row",
    "sys_rules": "_rule_row",
    "nodes": "_node_row",
    "logs": "_segment_row",
    "logs_tail_segments": "_segment_row",
    "partitions": "_partition_row",
    "partition_state": "_partition_state",
    "partition_replica_set": "_replica_sets",
    "config": "answer _configuration",
    "loglet_workers": "answer _worker_values",
    "bifrost_read_streams": "answer _reader_values",
    "workers": "answer _connected_values",
}
"""The functions and constants in `MODULES` that make the rows of each table."""


@pytest.mark.parametrize("table", [*USER_TABLES, *CLUSTER_TABLES], ids=lambda table: table.name)
def test_each_column_has_a_value_or_is_declared_null(table: SqlTable) -> None:
    """Goal: no column is null by mistake. How: the keys that the code of its rows writes."""
    seen: set[str] = set()
    written = {key for maker in MAKERS[table.name].split() for key in _keys_of(maker, seen)}
    assert written & table.known == {column.name for column in table.columns if column.meaning}


def _keys_of(name: str, seen: set[str]) -> Iterator[str]:
    """The keys that a function or constant writes, with those of the others that it names."""
    if name in seen:
        return
    seen.add(name)
    for node in (
        node for found, tree in _definitions() if found == name for node in ast.walk(tree)
    ):
        match node:
            case ast.Dict(keys):
                yield from (str(key.value) for key in keys if isinstance(key, ast.Constant))
            case ast.Subscript(_, ast.Constant(str(key)), ast.Store()):
                yield key
            case ast.Name(used) | ast.Attribute(ast.Name("self"), used):
                yield from _keys_of(used, seen)


@cache
def _definitions() -> list[tuple[str, ast.AST]]:
    found: list[tuple[str, ast.AST]] = []
    for source in of_package():
        if any(part in source.path for part in MODULES):
            found += [(node.name, node) for node in functions(source.tree)]
            constants = [node for node in source.tree.body if isinstance(node, ast.AnnAssign)]
            found += [(ast.unparse(node.target), node) for node in constants]
    return found
