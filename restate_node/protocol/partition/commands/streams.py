"""Applies what attempts write to streams. `passages` decides which text counts."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.invocations import passages
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.machine import Commands, Machine
from restate_node.protocol.partition.rows import stream_table
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.types.wal import DropDrafts, WriteStream


def write_stream(machine: Machine, command: WriteStream) -> None:
    """Add chunks, unless they are of a former run."""
    invocation, write = command.invocation, command.write
    if not _is_current(machine, command):
        return
    if command.replaces:
        former = stream_table.kept_of_step(machine.rows, invocation, write.part, write.step)
        passages.take_back(machine, invocation, former)
    passages.add(machine, invocation, write)


def drop_drafts(machine: Machine, command: DropDrafts) -> None:
    """Take back what earlier attempts have left."""
    if _is_current(machine, command):
        invocation = command.invocation
        passages.take_back(machine, invocation, stream_table.drafts(machine.rows, invocation))


def _is_current(machine: Machine, command: WriteStream | DropDrafts) -> bool:
    record = read_invocation(machine.rows, command.invocation)
    return record is not None and record.stage is Stage.INVOKED and record.run == command.run


COMMANDS: Final[Commands] = {WriteStream: write_stream, DropDrafts: drop_drafts}
