"""Moves an invocation to another deployment, whose code has replayed its journal.

Invariant: a deployment gets only a journal that it was checked against, and then extends it alone.
So the journal must still have the checked length, and a run on the former deployment ends here.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.effects import Operated
from restate_node.protocol.partition.invocation_table import (
    InvocationRecord,
    find_invocation,
    write_invocation,
)
from restate_node.protocol.partition.lifecycle import run
from restate_node.protocol.partition.machine import Commands, Machine
from restate_node.protocol.partition.stages import Stage
from restate_node.types.messages.invocations import ControlStatus
from restate_node.types.wal import Pinned, Repin, Repinning


def repin(machine: Machine, command: Repin) -> None:
    """Change the pin or refuse, and send the result to the caller."""
    machine.effects.append(Operated(command.ticket, _repin(machine, command.change), None))


def is_as_checked(record: InvocationRecord, change: Repinning) -> bool:
    """Journals only grow. The seed tells a later invocation with the same id apart."""
    return (record.random_seed, record.entries) == (change.random_seed, change.entries)


def _repin(machine: Machine, change: Repinning) -> ControlStatus:
    record = find_invocation(machine.rows, change.invocation)
    if record is None:
        return ControlStatus.NOT_FOUND
    if record.pinned is not None and record.pinned.deployment == change.deployment:
        return ControlStatus.ALREADY
    if record.stage is Stage.COMPLETED:
        return ControlStatus.NOT_RUNNING
    if record.pinned is None or not is_as_checked(record, change):
        return ControlStatus.CHANGED
    moved = record.with_(pinned=Pinned(change.deployment, record.pinned.protocol_version))
    if moved.stage is Stage.INVOKED:
        run(machine, change.invocation, moved)  # Replicas drop the reports of the former run.
    else:
        machine.put(write_invocation(change.invocation, moved))
    return ControlStatus.DONE


COMMANDS: Final[Commands] = {Repin: repin}
