"""Commands of flow control: a change of the rules, and the end of a pause between two attempts."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.flow.rule_table import write_rule
from restate_node.protocol.partition.flow.tree import read_ticket
from restate_node.protocol.partition.invocations.open_calls import share_lent_slot
from restate_node.protocol.partition.invocations.stages import Phase
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.partition.rows.journal_table import has_cancel_signal
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.types.wal import ChangeRules, PauseQueue


def change_rules(context: ApplyContext, command: ChangeRules) -> None:
    """Store changed flow control rules.

    A lower limit holds from this record on, but interrupts no running invocation.
    """
    context.put(*(write_rule(pattern, limits) for pattern, limits in command.changes))
    context.flow.rules_changed(command.version, has_changes=bool(command.changes))


def pause_queue(context: ApplyContext, command: PauseQueue) -> None:
    """Pause or resume a queue, if it exists."""
    context.flow.pause(command.queue, command.is_paused)


def retry(context: ApplyContext, timer: Timer) -> None:
    """Put an invocation back in its queue when its retry delay is over.

    Nothing happens if an operator has ended the delay earlier.
    """
    ticket = read_ticket(context.rows, timer.invocation)
    if ticket is None or (ticket.phase, ticket.due_ms) != (Phase.BACKING_OFF, timer.at_ms):
        return
    context.flow.move(timer.invocation, Phase.IN_LINE)
    if has_cancel_signal(context.rows, timer.invocation):
        record = read_invocation(context.rows, timer.invocation)
        assert record is not None, "it has a ticket"
        share_lent_slot(context, timer.invocation, record)


COMMANDS: Final[Commands] = {ChangeRules: change_rules, PauseQueue: pause_queue}
