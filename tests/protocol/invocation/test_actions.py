"""How the messages of an SDK are counted and split for `action-throttling`."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.actions import begins_step, count_actions, split_actions
from restate_node.protocol.invocation.session import AttemptEnded, EntriesProposed
from restate_node.types.execution.journal import Entry, MessageType

STEP = Entry(MessageType.RUN_COMMAND, b"step")
SET = Entry(MessageType.SET_STATE_COMMAND, b"set")
BATCH, END = EntriesProposed([STEP, SET], [2], has_lost_text=True), AttemptEnded()


@pytest.mark.parametrize(
    ("count", "first", "rest"),
    [
        (1, [EntriesProposed([STEP], [], True)], [EntriesProposed([SET], [2], True), END]),
        (2, [BATCH], [END]),
        (3, [BATCH, END], []),
    ],
)
def test_a_split_keeps_order_and_acknowledgements(count, first, rest) -> None:
    """Goal: each acknowledgement is asked for once. How: split at each place."""
    assert split_actions([BATCH, END], count) == (first, rest)
    assert (count_actions(first), count_actions(rest)) == (count, 3 - count)
    assert begins_step(first) and not (rest and begins_step(rest))
