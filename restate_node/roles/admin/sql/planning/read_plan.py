"""Which partitions a scan must ask, and for what.

    id = 'inv_1…'            the partition of that id, for that invocation
    service_key = 'mine'     every partition, for that key: each scope may have such an object
      and scope is null      the partition of that key, for that key
    scope = 'tenant-7'       the partition of that scope
    partition_key = 7        the partition of that key
    nothing of the kind      every partition, by time if only some statuses count

Pure. Each scan is planned again, because the partition table may have changed.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from restate_node.roles.admin.sql.sources import Restriction, Times
from restate_node.types.execution.invocations import (
    RawInvocationId,
    parse_id_text,
    partition_key_of_id,
)
from restate_node.types.ids import PartitionId
from restate_node.types.introspection import LISTED_TABLES, STATE
from restate_node.types.messages.invocations import Reading, ReadRows
from restate_node.types.partition_keys import partition_key_of_key, partition_key_of_scope
from restate_node.types.partitions import PartitionTable
from restate_node.types.sql_table import SqlTable


def plan_reads(
    table: SqlTable, restriction: Restriction, partitions: PartitionTable
) -> list[ReadRows]:
    """The first request for each partition. Together the reads cover all matching rows."""
    reads = _located(table, restriction, partitions)
    if restriction.reading is not Reading.BY_KEY:  # A sorted scan counts the rows that it drops.
        return reads
    return [replace(read, indexes=restriction.indexes, texts=restriction.texts) for read in reads]


def _located(
    table: SqlTable, restriction: Restriction, partitions: PartitionTable
) -> list[ReadRows]:
    service, scope = _only(restriction.services), _only(restriction.scopes)
    columns = None if restriction.columns is None else table.ordered(restriction.columns)
    if restriction.ids is not None:
        found = _invocations(restriction.ids)
        return [
            ReadRows(partition, table.name, invocation=invocation, columns=columns)
            for invocation in found
            for partition in _partitions_of([partition_key_of_id(invocation)], partitions)
        ]
    if restriction.keys is not None:
        return [
            ReadRows(partition, table.name, service=service, key=key, columns=columns, scope=scope)
            for key in sorted(restriction.keys)
            for partition in _holders(restriction, partitions, key)
        ]
    last_ms = restriction.created.last_ms
    return [
        ReadRows(
            partition,
            table.name,
            service=service,
            columns=columns,
            reading=_reading(table, restriction),
            statuses=_sorted(restriction.statuses),
            services=_sorted(restriction.services) if service is None else None,
            handlers=_sorted(restriction.handlers),
            has_failed=restriction.has_failed,
            deployments=_sorted(restriction.deployments),
            created_from_ms=max(0, restriction.created.first_ms or 0),
            created_before_ms=None if last_ms is None else max(0, last_ms + 1),
            ended_from_ms=restriction.ended.first_ms,
            scope=scope,
            key_prefix=restriction.key_prefix,
            targets=restriction.targets,
        )
        for partition in _holders(restriction, partitions)
    ]


def _holders(
    restriction: Restriction, partitions: PartitionTable, key: str | None = None
) -> list[PartitionId]:
    """The partitions that may have matching rows, for one key or for any."""
    if restriction.scopes is not None:
        return _partitions_of(map(partition_key_of_scope, restriction.scopes), partitions)
    if restriction.is_unscoped and key is not None:
        return _partitions_of([partition_key_of_key(key)], partitions)
    if restriction.partition_keys is not None:
        return _partitions_of(restriction.partition_keys, partitions)
    return sorted(partitions.partitions)


def _reading(table: SqlTable, restriction: Restriction) -> Reading:
    """Choose whether to read through an index or by key.

    The index is chosen for filters that probably match few rows: unfinished or failed invocations,
    or those of one handler or time. The leader checks that guess.
    """
    if table.name == STATE.name and (restriction.key_prefix or _only(restriction.services)):
        return Reading.SELECTED
    if restriction.reading is not Reading.BY_KEY or table.name not in LISTED_TABLES:
        return restriction.reading
    is_live = restriction.statuses is not None and "completed" not in restriction.statuses
    is_timed = restriction.created != Times() or restriction.ended.first_ms is not None
    is_grouped = restriction.services is not None or restriction.handlers is not None
    is_grouped = is_grouped or restriction.deployments is not None or restriction.targets
    is_rare = is_live or is_timed or is_grouped or restriction.has_failed
    return Reading.SELECTED if is_rare else Reading.BY_KEY


def _sorted(values: frozenset[str] | None) -> tuple[str, ...] | None:
    return None if values is None else tuple(sorted(values))


def _invocations(texts: Iterable[str]) -> list[RawInvocationId]:
    """Parse the ids. Invalid ones are dropped, because they match no row."""
    found: set[RawInvocationId] = set()
    for text in texts:
        try:
            found.add(parse_id_text(text))
        except ValueError:
            continue
    return sorted(found)


def _partitions_of(keys: Iterable[int], partitions: PartitionTable) -> list[PartitionId]:
    found = (partitions.partition_of(key) for key in keys)
    return sorted({partition.id for partition in found if partition is not None})


def _only(values: frozenset[str] | None) -> str | None:
    """The set's value if it has exactly one, else None, since a request can name only one."""
    return next(iter(values)) if values is not None and len(values) == 1 else None
