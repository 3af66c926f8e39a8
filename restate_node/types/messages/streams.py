"""The requests about streams that nodes send to the leader of a partition.

Both are safe to repeat.
"""

from __future__ import annotations

from enum import IntEnum

from restate_node.types.execution.invocations import Outcome, RawInvocationId
from restate_node.types.execution.stream_rows import StreamRow, StreamWrite
from restate_node.types.execution.streams import Amendment
from restate_node.types.ids import PartitionId
from restate_node.types.messages import Message


class SubmitWrite(Message, frozen=True):
    """Append to an invocation's stream, if `secret` belongs to its running attempt."""

    partition: PartitionId
    invocation: RawInvocationId
    secret: str
    write: StreamWrite
    amendment: Amendment | None = None
    is_cancellable: bool = False
    """Whether the sender understands `CANCELLED`."""


class StoredStream(Message, frozen=True):
    """What the tables say about a write."""

    kept_bytes: int
    """The size of the stream's committed text."""
    is_repeated: bool
    """Whether the write replays text that an earlier attempt has committed."""
    cancellation: tuple[int, int] | None
    """The journal index of the invocation's cancellation, and the number of steps before it."""


class WriteStatus(IntEnum):
    """The result of a write."""

    DONE = 0
    """The log has the write before any later result of the attempt."""
    STALE = 1
    """No running attempt has the secret."""
    OUT_OF_ORDER = 2
    FULL = 3
    CANCELLED = 4
    """As `DONE`, but the invocation was cancelled after the writer's step had begun."""


class WriteReply(Message, frozen=True):
    """The answer to SubmitWrite."""

    status: WriteStatus


class InvocationActivity(IntEnum):
    """The status of an unfinished invocation, as the readers of its stream see it."""

    RUNNING = 0
    """The invocation runs, waits for its turn, or is suspended."""
    RETRYING = 1
    PAUSED = 2


class ReadStream(Message, frozen=True):
    """Return a stream's rows from the number `start` on.

    With `wait`, it is a long poll: the answer may be delayed until there is news. `mark` identifies
    the invocation, and is copied from an earlier page.
    """

    partition: PartitionId
    invocation: RawInvocationId
    mark: int | None
    start: int
    wait: bool
    activity: InvocationActivity | None = None
    """The activity that the reader knows. Any other one counts as news."""


class ReadStatus(IntEnum):
    """Whether the leader has found the stream that a reader asked for."""

    FOUND = 0
    NOT_FOUND = 1
    OTHER_STREAM = 2
    """The stream has another mark, or ends before `start`."""


class StreamPage(Message, frozen=True):
    """The answer to ReadStream. The next page begins at `stop`."""

    status: ReadStatus
    service: str = ""
    mark: int = 0
    """Distinguishes invocations that have had the same id."""
    rows: tuple[tuple[int, StreamRow], ...] = ()
    stop: int = 0
    length: int = 0
    """The number of the next row that the stream will get."""
    has_ended: bool = False
    """The invocation has ended, and this is the last page."""
    outcome: Outcome | None = None
    """The invocation's outcome, on the last page, unless it is large."""
    activity: InvocationActivity = InvocationActivity.RUNNING
    is_incomplete: bool = False
