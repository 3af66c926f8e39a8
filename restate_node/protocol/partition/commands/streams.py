"""Applies what attempts write to streams. `stream_commits` decides which text is kept."""

from __future__ import annotations

from typing import Final, assert_never

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.invocations import stream_commits
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import stream_table
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.types.execution.streams import Amendment
from restate_node.types.wal import AmendStream, DiscardUncommitted, WriteStream


def write_stream(context: ApplyContext, command: WriteStream) -> None:
    """Append chunks to a stream, unless they come from an earlier run of the invocation."""
    invocation, write = command.invocation, command.write
    if not _is_current(context, command):
        return
    if command.replaces:
        former = stream_table.kept_of_step(context.rows, invocation, write.part, write.step)
        stream_commits.take_back(context, invocation, former)
    stream_commits.add(context, invocation, write)


def amend_stream(context: ApplyContext, command: AmendStream) -> None:
    """Apply an amendment to a stream, unless it comes from an earlier run of the invocation."""
    if not _is_current(context, command):
        return
    invocation = command.invocation
    match command.amendment:
        case Amendment.RETRACT:
            kept = stream_table.kept_of_step(context.rows, invocation, command.part, command.step)
            stream_commits.take_back(context, invocation, kept | _named_drafts(context, command))
        case Amendment.KEEP_AT_COMMIT:
            for key, draft in _named_drafts(context, command).items():
                new_key = stream_table.uncommitted_key(invocation, draft)
                context.put(stream_table.write_passage(key, None))
                context.put(stream_table.write_passage(new_key, draft))
        case Amendment.INCOMPLETE:
            stream_commits.mark_incomplete(context, invocation)
        case _:
            assert_never(command.amendment)


def _named_drafts(context: ApplyContext, command: AmendStream) -> dict[bytes, stream_table.Passage]:
    drafts = stream_table.whole_drafts(context.rows, command.invocation)
    name = command.part, command.step
    return {key: draft for key, draft in drafts.items() if (draft.part, draft.step) == name}


def drop_drafts(context: ApplyContext, command: DiscardUncommitted) -> None:
    """Delete the uncommitted stream text that earlier attempts have left."""
    if _is_current(context, command):
        invocation = command.invocation
        stream_commits.take_back(context, invocation, stream_table.drafts(context.rows, invocation))


def _is_current(
    context: ApplyContext, command: WriteStream | AmendStream | DiscardUncommitted
) -> bool:
    record = read_invocation(context.rows, command.invocation)
    return record is not None and record.stage is Stage.INVOKED and record.run == command.run


COMMANDS: Final[Commands] = {
    WriteStream: write_stream,
    AmendStream: amend_stream,
    DiscardUncommitted: drop_drafts,
}
