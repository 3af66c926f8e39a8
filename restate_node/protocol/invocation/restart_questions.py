"""The questions of a restart: about a workflow's key, and about what the former run has left.

    an open call         may undo the work of the new run
    a call with a key    would give its former answer, although its work may be undone
    an unread promise    may be an answer for the former run, or for the new one

Each function takes the restart of one invocation, and returns None if it has nothing to ask.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.protocol.invocation.retry_questions import (
    after_purge,
    choice_of,
    listed,
    open_call_text,
    shown,
    with_flags,
)
from restate_node.types.execution.batches import BatchRequest, Choice, Question
from restate_node.types.execution.retries import OPEN_CALLS


def about_key(restart: BatchRequest, run: ChainRow, *, may_replace: bool) -> Question | None:
    """Ask for another key, unless a new run may replace this one."""
    if run.completion_failure is None:
        reason = "it has succeeded, so it keeps its key"
    elif not may_replace:
        reason = "a workflow keeps its key only when all nodes are upgraded"
    else:
        return None
    other = choice_of("Yes, append -2 to its key", replace(restart, key="{key}-2"))
    return _question(restart, f"{reason}. Shall it run under another key?", other)


def about_calls(
    restart: BatchRequest, left: Sequence[ChainRow], unread: Sequence[str] = ()
) -> Question | None:
    """Ask about the calls below the former run that are in the way, and not kept.

    `unread` are the promises that the failed workflows among them have not read.
    """
    keep = restart.retry.keep
    if OPEN_CALLS not in keep and (text := open_call_text(left)):
        beside = choice_of("Yes, go on beside it", with_flags(restart, keep=[OPEN_CALLS]))
        return _question(restart, text, beside)
    keyed = [row for row in left if row.status == "completed" and row.handler not in keep]
    if not keyed:
        return None
    choices = after_purge("Yes, purge them first", keyed, unread, restart)
    # A failed call would only fail again, so both answers purge it.
    failed = [row for row in keyed if row.completion_failure is not None]
    handlers = sorted({row.handler for row in keyed if row.completion_failure is None})
    if handlers:
        kept = with_flags(restart, keep=handlers)
        choices += after_purge(f"No, keep the results of {_names(handlers)}", failed, unread, kept)
    text = (
        f"its calls with keys, such as {keyed[0].id}, give their former answers if the new run "
        "uses the same keys. Shall they run again, as after a refund?"
    )
    return _question(restart, text, *choices)


def about_promises(restart: BatchRequest, unread: Iterable[str]) -> Question | None:
    """Ask about the completed promises that the run to replace has not read."""
    terms = restart.retry
    names = [name for name in unread if name not in (*terms.keep, *terms.repeat)]
    if not names:
        return None
    return _question(
        restart,
        f"it has not read the completed promise {_names(names)}. Does that count for the new run?",
        choice_of("No, wait for a new answer", with_flags(restart, repeat=names)),
        choice_of("Yes, keep it", with_flags(restart, keep=names)),
    )


def _question(restart: BatchRequest, text: str, *choices: Choice) -> Question:
    [id] = restart.selection.ids
    return Question((id,), f"{id} is not restarted: {text}", choices)


def _names(names: Iterable[str]) -> str:
    return listed(Counter(map(shown, names)))
