"""Counts the work that a restored partition will continue when the hold ends, for the restore's
summary.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.rows.invocation_table import read_invocation, running
from restate_node.protocol.partition.rows.outbox_table import OUTBOX
from restate_node.protocol.partition.rows.tables import (
    KIND_BYTES,
    TableReader,
    rows_between,
    rows_of,
)
from restate_node.protocol.partition.rows.timer_table import TIMER, read_timer
from restate_node.types.cooperative import Steps
from restate_node.types.execution.timers import TimerKind
from restate_node.types.messages.backups import PendingWork

ROWS_PER_STEP: Final = 128
_RUN_HANDLERS: Final = (TimerKind.START, TimerKind.SLEEP, TimerKind.SCHEDULE, TimerKind.RETRY)


def add_pending_work(outlook: PendingWork, rows: TableReader, now_ms: int) -> Steps[None]:
    """Add the work of one partition. Raises CorruptTable."""
    page = running(rows)
    while page:
        for record in filter(None, (read_invocation(rows, invocation) for invocation in page)):
            service = record.target.service
            outlook.running[service] = outlook.running.get(service, 0) + 1
        yield
        page = running(rows, page[-1])
    for count, (key, _) in enumerate(rows_between(rows, TIMER, TIMER + now_ms.to_bytes(8))):
        timer = read_timer(rows, key[KIND_BYTES:])
        outlook.overdue_timers += timer is not None and timer.kind in _RUN_HANDLERS
        if count % ROWS_PER_STEP == 0:
            yield
    for _ in rows_of(rows, OUTBOX):
        outlook.messages += 1
        if outlook.messages % ROWS_PER_STEP == 0:
            yield
