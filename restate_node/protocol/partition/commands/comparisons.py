"""The commands that mark the LSN at which replicas compare their rows, and that record the result.

The result is a row. So it survives restarts and changes of the leader, and a replica that gets its
store from another one knows it, too.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.effects import ComparisonReached
from restate_node.protocol.partition.rows.tables import LastComparison, write_comparison
from restate_node.types.wal import CompareRows, RecordComparison


def compare_rows(context: ApplyContext, _: CompareRows) -> None:
    """Tell the replica to copy its rows for a comparison before the next record. No row changes."""
    context.effects.append(ComparisonReached())


def note_comparison(context: ApplyContext, command: RecordComparison) -> None:
    """Store the result of a comparison of the replicas.

    It is the newest result, because records of former leaders are dropped.
    """
    result = LastComparison(command.lsn, context.now_ms, command.is_equal)
    context.put(write_comparison(context.partition.id, result))


COMMANDS: Final[Commands] = {CompareRows: compare_rows, RecordComparison: note_comparison}
