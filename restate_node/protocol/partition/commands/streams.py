"""Applies what attempts write to streams. `passages` decides which text counts."""

from __future__ import annotations

from typing import Final, assert_never

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.invocations import stream_commits
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import stream_table
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.types.execution.streams import Amendment
from restate_node.types.wal import AmendStream, DropDrafts, WriteStream


def write_stream(machine: ApplyContext, command: WriteStream) -> None:
    """Add chunks, unless they are of a former run."""
    invocation, write = command.invocation, command.write
    if not _is_current(machine, command):
        return
    if command.replaces:
        former = stream_table.kept_of_step(machine.rows, invocation, write.part, write.step)
        stream_commits.take_back(machine, invocation, former)
    stream_commits.add(machine, invocation, write)


def amend_stream(machine: ApplyContext, command: AmendStream) -> None:
    """Apply an amendment, unless it is of a former run."""
    if not _is_current(machine, command):
        return
    invocation = command.invocation
    match command.amendment:
        case Amendment.RETRACT:
            kept = stream_table.kept_of_step(machine.rows, invocation, command.part, command.step)
            stream_commits.take_back(machine, invocation, kept | _named_drafts(machine, command))
        case Amendment.KEEP_AT_COMMIT:
            for key, draft in _named_drafts(machine, command).items():
                new_key = stream_table.uncommitted_key(invocation, draft)
                machine.put(stream_table.write_passage(key, None))
                machine.put(stream_table.write_passage(new_key, draft))
        case Amendment.INCOMPLETE:
            stream_commits.mark_incomplete(machine, invocation)
        case _:
            assert_never(command.amendment)


def _named_drafts(machine: ApplyContext, command: AmendStream) -> dict[bytes, stream_table.Passage]:
    drafts = stream_table.whole_drafts(machine.rows, command.invocation)
    name = command.part, command.step
    return {key: draft for key, draft in drafts.items() if (draft.part, draft.step) == name}


def drop_drafts(machine: ApplyContext, command: DropDrafts) -> None:
    """Take back what earlier attempts have left."""
    if _is_current(machine, command):
        invocation = command.invocation
        stream_commits.take_back(machine, invocation, stream_table.drafts(machine.rows, invocation))


def _is_current(machine: ApplyContext, command: WriteStream | AmendStream | DropDrafts) -> bool:
    record = read_invocation(machine.rows, command.invocation)
    return record is not None and record.stage is Stage.INVOKED and record.run == command.run


COMMANDS: Final[Commands] = {
    WriteStream: write_stream,
    AmendStream: amend_stream,
    DropDrafts: drop_drafts,
}
