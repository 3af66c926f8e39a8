"""Plans of the server as lines and JSON: which log or partition goes where, and why.

Logs and partitions that stay are only counted, because operators look for those that move.
"""

from __future__ import annotations

from collections.abc import Sequence

from restate_node.tools.ctl.output.columns import Column, Columns
from restate_node.tools.ctl.output.render import Block
from restate_node.wire.pb.operator_pb2 import LogPlan, PartitionPlan

Plan = LogPlan | PartitionPlan
_CHANGE: tuple[Column[Plan], ...] = (
    Column("NOW", "now", "present"),
    Column("THEN", "then", "next"),
    Column("WHY", "why", "reason"),
)
CHANGES = Columns[Plan](*_CHANGE)
LOG_PLANS = Columns[Plan](Column("LOG", "id", "log_id"), *_CHANGE)
PARTITION_PLANS = Columns[Plan](Column("PARTITION", "id", "partition_id"), *_CHANGE)


def plan_blocks(noun: str, columns: Columns[Plan], plans: Sequence[Plan]) -> tuple[Block, ...]:
    """Format a plan: a table of the logs or partitions that change, then how many stay."""
    lines: list[Block] = []
    if moving := [plan for plan in plans if plan.HasField("next")]:
        lines += ["", f"{noun.capitalize()}s that change: {len(moving)}", columns.table(moving)]
    if staying := [plan for plan in plans if not plan.HasField("next")]:
        reasons = "; ".join(sorted({plan.reason for plan in staying}))
        lines += ["", f"{noun.capitalize()}s that stay: {len(staying)} ({reasons})"]
    return tuple(lines)
