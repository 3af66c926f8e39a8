"""The events that one reader gets from the pages of a stream."""

import re

import pytest

from restate_node.protocol.invocation.stream_cursor import StreamCursor
from restate_node.types.execution.stream_rows import Chunks, Reset
from restate_node.types.messages.streams import ReadStatus, StreamPage

ROWS = (1, Reset("draft", None)), (2, Chunks("answer", 2, (b'"Hello"',)))
"""The row 0 had a chunk of the draft, which was taken back."""


@pytest.mark.parametrize(
    ("last_id", "resets"), [("", []), ("0-1-0000beef", [b"null", b'"draft"', b'"answer"'])]
)
def test_only_a_reader_that_starts_over_gets_the_resets_of_the_past(last_id, resets):
    """Goal: no reader keeps text that was taken back. How: a new reader, and a stale id."""
    reading = StreamCursor(bytes(24), 1, last_id)
    if last_id:
        reading.take(StreamPage(ReadStatus.OTHER_STREAM))
    events = reading.take(StreamPage(ReadStatus.FOUND, "Agent", 7, ROWS, stop=3, length=3))
    assert re.findall(rb'event: reset\ndata: {"part":(.*)}', events) == resets
    assert events.endswith(b'{"part":"answer","data":"Hello"}\n\n')
