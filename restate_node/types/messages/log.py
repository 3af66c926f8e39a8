"""The messages between sequencers, log servers and readers about one loglet.

Every answer contains the loglet's state on that log server: its local tail, the global tail that it
knows, and whether it is sealed. All offsets are *next free* offsets unless they are called first or
last. The structs are sent unchanged, as msgpack arrays. New fields are appended with a default.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from restate_node.types.ids import GenerationalNodeId, LogId, LogletId, SegmentIndex
from restate_node.types.log.offsets import LogletOffset
from restate_node.types.messages import Message

TAIL_WAIT_MAX_S: Final = 3.0
"""After this time a log server answers `WaitForTail`, whatever the tail is."""


class Status(IntEnum):
    """The status in a log server's answer. The numbers are those of the control plane's
    `log_server_common.Status`.
    """

    OK = 1
    DISABLED = 2
    """The log server accepts no writes, after a disk error or because it is disabled. Do not retry
    here.
    """
    DROPPED = 3
    """Not done, for example because the request expired or the server is overloaded. Retry."""
    SEALED = 4
    SEALING = 5
    SEQUENCER_MISMATCH = 6
    OUT_OF_BOUNDS = 7
    """The store would leave a gap after the local tail."""
    MALFORMED = 8


class RecordStatus(IntEnum):
    """The status of a range of offsets in a digest. Offsets that it does not mention are not
    stored.
    """

    TRIMMED = 1
    ARCHIVED = 2
    EXISTS = 3


class LogletHeader(Message, frozen=True):
    """The state of the loglet on one log server."""

    status: Status
    local_tail: LogletOffset
    known_global_tail: LogletOffset
    sealed: bool


class StoredRun(Message, frozen=True, gc=False):
    """`count` consecutive records from `first_offset`, joined as in `types.log.records`."""

    first_offset: LogletOffset
    count: int
    body: bytes


# ---------------------------------------------------------------- to a log server


class Store(Message, frozen=True):
    """Store these records. The log server answers with a LogletHeader once they are durable."""

    loglet: LogletId
    sequencer: GenerationalNodeId
    known_global_tail: LogletOffset
    first_offset: LogletOffset
    count: int
    body: bytes
    expires_at_ms: int = 0
    """Unused: no release sets it. It keeps the position of the next field."""
    repair: bool = False
    """Sent by a repair: accepted on a sealed loglet and from any node."""


class TailUpdate(Message, frozen=True):
    """Announces a new global tail. One-way."""

    loglet: LogletId
    known_global_tail: LogletOffset


class Seal(Message, frozen=True):
    """Accept no more records of this sequencer. The log server answers with a LogletHeader once
    that is durable.
    """

    loglet: LogletId
    sequencer: GenerationalNodeId


class GetLogletInfo(Message, frozen=True):
    loglet: LogletId


class LogletInfo(Message, frozen=True):
    header: LogletHeader
    trim_point: LogletOffset
    """Highest trimmed offset, 0 when nothing was trimmed."""


class GetRecords(Message, frozen=True):
    """Read `[from_offset, to_offset)` up to the byte limit, but at least one record."""

    loglet: LogletId
    from_offset: LogletOffset
    to_offset: LogletOffset
    bytes_max: int
    beyond_global_tail: bool = False
    """Read records that are not known to be committed, too."""


class Records(Message, frozen=True):
    """The answer to GetRecords: the stored runs of consecutive records, in order.

    An offset between two runs is not stored on this log server.
    """

    header: LogletHeader
    trim_point: LogletOffset
    next_offset: LogletOffset
    """Where to continue. The answer covers everything below."""
    runs: list[StoredRun]


class TrimLoglet(Message, frozen=True):
    """Delete everything up to and including `trim_point`."""

    loglet: LogletId
    trim_point: LogletOffset
    known_global_tail: LogletOffset


class TrimReply(Message, frozen=True):
    header: LogletHeader
    trim_point: LogletOffset


class WaitForTail(Message, frozen=True):
    """Answered with a LogletHeader when the tail has reached `offset` or the loglet is sealed."""

    loglet: LogletId
    offset: LogletOffset
    committed: bool = False
    """Wait for the global tail (a reader), instead of the local or global one (find-tail)."""


class GetDigest(Message, frozen=True):
    """Asks which offsets of `[from_offset, to_offset]` (inclusive) the log server has."""

    loglet: LogletId
    from_offset: LogletOffset
    to_offset: LogletOffset


class DigestEntry(Message, frozen=True):
    """The status of the offsets `[from_offset, to_offset]`, inclusive, on one log server."""

    from_offset: LogletOffset
    to_offset: LogletOffset
    status: RecordStatus


class Digest(Message, frozen=True):
    header: LogletHeader
    entries: list[DigestEntry]


class GetChecksums(Message, frozen=True):
    """Asks which offsets of `[from_offset, to_offset)` the log server has, with checksums."""

    loglet: LogletId
    from_offset: LogletOffset
    to_offset: LogletOffset


class ChecksumRun(Message, frozen=True):
    """The checksums of consecutive records. `sums` has eight bytes per record."""

    first_offset: LogletOffset
    sums: bytes


class Checksums(Message, frozen=True):
    """The answer to GetChecksums: the checksums of the stored ranges of records, in order.

    An offset below `next_offset` that is in no range is not stored on this log server.
    """

    header: LogletHeader
    trim_point: LogletOffset
    next_offset: LogletOffset
    """Where to continue. The answer covers everything below."""
    runs: list[ChecksumRun]


# ---------------------------------------------------------------- to a sequencer


class AppendStatus(IntEnum):
    """The status in a sequencer's answer to an append."""

    OK = 1
    SEALED = 2
    """The loglet accepts no more records. Use the next segment, or create it."""
    NOT_SEQUENCER = 3
    """This node is not, or no longer, the sequencer of the loglet. Refresh the chain."""
    RECONFIGURE = 4
    """No write quorum is available, or all offsets are used. Extend the chain."""
    OVERLOADED = 5
    """The window is full. Retry after a pause."""
    MALFORMED = 6


class Append(Message, frozen=True):
    """Order and replicate these records. The sequencer answers when they are committed."""

    log: LogId
    segment: SegmentIndex
    loglet: LogletId
    count: int
    body: bytes


class AppendReply(Message, frozen=True):
    """The sequencer's answer to an Append. `first_offset` is valid only with status OK."""

    status: AppendStatus
    first_offset: LogletOffset
    known_global_tail: LogletOffset


class GetSequencerState(Message, frozen=True):
    log: LogId
    segment: SegmentIndex
    loglet: LogletId


class SequencerState(Message, frozen=True):
    """A node's answer on the state of a loglet's sequencer, with the known global tail.

    `status` is OK if this node sequences the loglet and it is open, otherwise SEALED or
    NOT_SEQUENCER.
    """

    status: AppendStatus
    known_global_tail: LogletOffset
