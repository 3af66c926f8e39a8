"""The state that an attempt gets, by the reads in its journal."""

import pytest

from restate_node.protocol.invocation.preload import PreloadMode, preload_for
from restate_node.types.execution.journal import Entry, MessageType

KINDS = {
    "run": MessageType.RUN_COMMAND,
    "eager": MessageType.GET_EAGER_STATE_COMMAND,
    "lazy": MessageType.GET_LAZY_STATE_COMMAND,
    "eager-keys": MessageType.GET_EAGER_STATE_KEYS_COMMAND,
    "lazy-keys": MessageType.GET_LAZY_STATE_KEYS_COMMAND,
}


@pytest.mark.parametrize(
    ("journal", "expected"),
    [
        ("", PreloadMode.BY_SIZE),
        ("run", PreloadMode.BY_SIZE),
        ("eager:a run", PreloadMode.ALL),
        ("eager-keys", PreloadMode.ALL),
        ("lazy:a", ()),
        ("lazy-keys", ()),
        ("lazy:a eager:a", ()),
        ("eager:b eager:a lazy:c", ("a", "b")),
    ],
)
def test_a_replay_makes_the_same_reads(journal: str, expected: object) -> None:
    """Goal: what was read lazily is not sent, and what was read only eagerly is."""
    words = (word.partition(":") for word in journal.split())
    entries = [Entry(KINDS[kind], name.encode()) for kind, _, name in words]
    assert preload_for(entries, lambda entry: entry.payload.decode()) == expected
