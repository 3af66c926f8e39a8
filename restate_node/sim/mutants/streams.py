"""Deliberate bugs in streams, for the simulator `streams`."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from restate_node.protocol.invocation.stream_writers import StreamWriters
from restate_node.protocol.partition.invocations import stream_commits
from restate_node.roles.worker.invoker import run
from restate_node.roles.worker.invoker.reports import RunReporter
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.execution.stream_rows import StreamWrite


@mutant(RunReporter, "drop_drafts")
def new_run_keeps_drafts(inner: Original, reporter: RunReporter) -> None:
    """Only a retry within one run takes text back, and not one after a change of leader (P17)."""
    if "stream" in vars(reporter):
        inner(reporter)


@mutant(run, "compare_digest")
def stale_attempt_writes(_: Original, *_arguments: object) -> bool:
    """The leader takes the writes of any attempt while one runs (P17)."""
    return True


@mutant(StreamWriters, "answer_to")
def repeated_write_counts(_: Original, *_arguments: object) -> None:
    """A write that is repeated after a lost answer goes to the log again (P17)."""


@mutant(stream_commits, "add")
def any_result_keeps_text(
    inner: Original, context: object, invocation: object, write: StreamWrite
) -> None:
    """The result of a step also keeps the text of the steps beside it (P17)."""
    inner(context, invocation, replace(write, step_number=None))


_BUGS: Final = (
    new_run_keeps_drafts,
    stale_attempt_writes,
    repeated_write_counts,
    any_result_keeps_text,
)
MUTANTS: Final = {bug.name: bug for bug in _BUGS}
