"""The stream of an invocation, as nodes send it and partitions store it.

    row   0        1        2        3              4
          Chunks   Chunks   (gone)   Reset answer   Chunks

Each write adds a row. A *passage* is what one writer has written, and a *part* is all passages with
one name. A passage that does not count loses its rows. Numbers of rows are never used again.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

ROW_OVERHEAD_BYTES: Final = 256
CHUNK_OVERHEAD_BYTES: Final = 16
"""What each chunk adds to the size of a write. With the overhead of a row, a limit on bytes also
bounds the numbers of rows and chunks."""


class StreamWrite(msgspec.Struct, frozen=True, array_like=True):
    """One request of a writer. Each chunk is JSON without line breaks."""

    part: str
    writer: str
    """The writer's name, unique within the attempt."""
    sequence: int
    """Counts the requests of the writer, from 0."""
    chunks: tuple[bytes, ...]
    is_last: bool = False
    step: str = ""
    """The step's name, the same in each attempt and unique to it. Empty if the writer does not know
    it."""
    is_replayed: bool = False
    """Whether the writer is outside of all steps, so that each attempt writes its passage again."""
    step_number: int | None = None
    """The number of steps before its own in the journal, if the writer knows it."""


class Chunks(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A stream row with the chunks of one write.

    `passage` identifies the writer, by the number of its first row.
    """

    part: str
    passage: int
    chunks: tuple[bytes, ...]


class Reset(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A stream row that says that some text of the part was deleted.

    If other text remains, it begins at the row `rest`.
    """

    part: str
    rest: int | None


StreamRow: TypeAlias = Chunks | Reset


def size_of(chunks: tuple[bytes, ...]) -> int:
    """The size of a write, with its overhead, as counted against the stream's limits."""
    if not chunks:
        return 0
    return ROW_OVERHEAD_BYTES + CHUNK_OVERHEAD_BYTES * len(chunks) + sum(map(len, chunks))
