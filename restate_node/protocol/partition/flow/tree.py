"""Rows of flow control. They form a tree, in which each row has a wait list of children.

    qt                    Root       the partition
    qc | id               Counter    └─ stripe ─ stripe/tenant-7 ─ …    up to three levels
    qq | id               Queue                  └─ Payments
    qe | invocation       QueueEntry                └─ inv A ⇄ inv B ⇄ inv C

    qd | queue id | unix ms u64 | invocation         a ticket that waits for a time

An id is partition key u64 | digest of the names (16 bytes). Invocations without a scope have no
rows here.

A wait list (`line` in identifiers) is a doubly linked list of rows. To join or leave it takes a few
reads by key and no scan, so the cost depends neither on its length nor on the deleted rows that the
store still has.
"""

from __future__ import annotations

from typing import Final, TypeVar

import msgspec

from restate_node.protocol.partition.flow.token_bucket import TokenBucket
from restate_node.protocol.partition.invocations.stages import Phase
from restate_node.protocol.partition.rows.tables import (
    KIND_BYTES,
    CorruptTable,
    Mutation,
    TableReader,
    successor,
)
from restate_node.types.execution.invocations import RAW_ID_BYTES, RawInvocationId, raw_id
from restate_node.types.execution.progress import BackingOff
from restate_node.types.execution.rules import Limits
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.texts.textual_ids import digest_of

ROOT: Final = b"qt"
COUNTER: Final = b"qc"
QUEUE: Final = b"qq"
TICKET: Final = b"qe"
DUE: Final = b"qd"

_TIME_MAX: Final = (1 << 63) - 1


class PhaseStatistics(msgspec.Struct, array_like=True, gc=False):
    """How many invocations have entered and left one queue phase, and for how long. For SQL."""

    entered: int = 0
    left: int = 0
    entered_at_ms: int = 0
    spent_ms: int = 0
    last_spent_ms: int = 0

    @property
    def size(self) -> int:
        return self.entered - self.left

    @property
    def mean_ms(self) -> int:
        return self.spent_ms // max(1, self.left)


class TreeNode(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A row of the flow control tree, whose waiting children form a doubly linked wait list.

    The row links to its neighbours in its parent's list, and to both ends of its own list.
    """

    key: bytes
    is_in_line: bool = False
    before: bytes | None = None
    behind: bytes | None = None
    first: bytes | None = None
    last: bytes | None = None

    @property
    def id(self) -> RawInvocationId:
        return RawInvocationId(self.key[KIND_BYTES:])

    @property
    def is_needed(self) -> bool:
        """Whether the row must stay stored. Otherwise it is deleted."""
        return True


class Root(TreeNode):
    """The root of the tree. Its wait list has the scopes that can start an invocation."""

    rules_version: int = 0
    review_from: bytes | None = None
    """After a change of rules: the key of the next counter to compare with its rule."""
    has_timer: bool = False
    timer_number: int = 0
    """Makes each timer unique, because a leader does not propose the same one twice in a row."""


class Counter(TreeNode):
    """The concurrency and rate limit state of a scope, or of one level of a limit key."""

    path: tuple[str, ...] = ()
    running: int = 0
    waiting_queues: int = 0
    """The queues that wait on all levels below this counter."""
    bucket: TokenBucket | None = None
    """None if the counter has no rate limit, or if its bucket is full."""
    is_throttled: bool = False
    timer_ms: int | None = None

    @property
    def is_needed(self) -> bool:
        return bool(self.running or self.waiting_queues or self.bucket)

    def is_full(self, limits: Limits) -> bool:
        """Whether the counter has reached its concurrency limit."""
        return limits.concurrency is not None and self.running >= limits.concurrency

    def lacks_slot(self, limits: Limits) -> bool:
        """Whether the counter is full, and an invocation that has room below it waits."""
        return self.first is not None and self.is_full(limits)


class Queue(TreeNode):
    """A flow control queue: the invocations with the same scope, limit key and service.

    For exclusive handlers, each object key has its own queue.
    """

    path: tuple[str, ...] = ()
    service: str = ""
    object_key: str | None = None
    created_at_ms: int = 0
    is_paused: bool = False
    tallies: dict[Phase, PhaseStatistics] = {}
    enqueued_at_ms: int = 0
    started: int = 0
    """How many invocations have had their first run."""
    started_at_ms: int | None = None
    waited_to_start_ms: int = 0
    """The total time that these invocations waited for their first run."""
    end_to_end_ms: int = 0
    """The total duration of the invocations that have finished."""
    returned: PhaseStatistics = msgspec.field(default_factory=PhaseStatistics)
    """The front of its wait list: tickets that have returned from a suspension, a pause or a
    back-off."""
    last_returned: bytes | None = None

    @property
    def is_needed(self) -> bool:
        return self.is_paused or any(tally.size for tally in self.tallies.values())


class QueueEntry(TreeNode):
    """An invocation's ticket in its queue. It exists until the invocation is hidden or deleted."""

    queue: bytes = b""
    phase: Phase | None = None
    number: int = 0
    """The ticket's sequence number. It rises along the front of the list, and again along the
    rest."""
    due_ms: int | None = None
    """Until when the invocation is delayed or backs off."""
    tallies: dict[Phase, PhaseStatistics] = {}
    backoff: BackingOff | None = None
    """Set if the last run ended with a back-off. The next run continues its counts."""
    commands: int = 0
    """Commands in the journal at the back-off. More mean that the invocation has made progress."""
    has_returned: bool = False
    """Whether the ticket is in the front of the wait list, as after a suspension."""

    @property
    def is_needed(self) -> bool:
        return self.phase is not None


R = TypeVar("R", bound=TreeNode)

_encode = msgspec.msgpack.Encoder().encode
_DECODERS: Final = {
    ROOT: msgspec.msgpack.Decoder(Root),
    COUNTER: msgspec.msgpack.Decoder(Counter),
    QUEUE: msgspec.msgpack.Decoder(Queue),
    TICKET: msgspec.msgpack.Decoder(QueueEntry),
}


class QueueTree:
    """A write-back cache of the flow control rows.

    It reads each row once, lets the caller change it, and lists what changed.
    """

    def __init__(self, tables: TableReader) -> None:
        self._tables = tables
        self._rows: dict[bytes, TreeNode] = {}
        self._stored: dict[bytes, bytes] = {}

    def find(self, kind: type[R], key: bytes) -> R | None:
        """The row with this key, if there is one. Raises CorruptTable."""
        row = self._rows.get(key)
        if row is None:
            raw = self._tables.get(key)
            if raw is None:
                return None
            try:
                row = _DECODERS[key[:KIND_BYTES]].decode(raw)
            except UNDECODABLE as error:
                raise CorruptTable(f"malformed row {key.hex()} of a queue: {error}") from None
            self._rows[key], self._stored[key] = row, raw
        assert isinstance(row, kind), f"{key.hex()} is no {kind.__name__}"
        return row

    def get(self, kind: type[R], key: bytes) -> R:
        """A row that another one refers to. Raises CorruptTable."""
        row = self.find(kind, key)
        if row is None:
            raise CorruptTable(f"row {key.hex()} of a queue is missing")
        return row

    def ensure(self, new: R) -> R:
        """The row with the key of `new`. If there is none, `new` is added."""
        row = self._rows[new.key] = self.find(type(new), new.key) or new
        return row

    def counters(self, below: Counter | Queue) -> list[Counter]:
        """The counters from the scope down to the level of `below`. Missing ones are created."""
        partition_key = int.from_bytes(below.id[:8], "big")
        paths = [below.path[: depth + 1] for depth in range(len(below.path))]
        return [self.ensure(Counter(COUNTER + row_id(partition_key, *p), path=p)) for p in paths]

    def set_in_line(self, parent: TreeNode, row: TreeNode, is_in_line: bool) -> None:
        """Append `row` to its parent's wait list, or remove it from that list.

        A row that is already in the list keeps its place.
        """
        if is_in_line and not row.is_in_line:
            self.insert(parent, row, after=parent.last)
        elif row.is_in_line and not is_in_line:
            self._link(parent, row.before, row.behind)
            row.is_in_line, row.before, row.behind = False, None, None

    def insert(self, parent: TreeNode, row: TreeNode, after: bytes | None) -> None:
        """Insert `row` into its parent's wait list behind `after`, or first if that is None."""
        behind = self.following(parent, after)
        self._link(parent, after, row.key)
        self._link(parent, row.key, behind)
        row.is_in_line = True

    def following(self, parent: TreeNode, key: bytes | None) -> bytes | None:
        """The key of the row that follows `key` among the parent's children.

        With None, the first child's key.
        """
        return parent.first if key is None else self.get(TreeNode, key).behind

    def _link(self, parent: TreeNode, before: bytes | None, behind: bytes | None) -> None:
        """Make two rows neighbours. None stands for an end of the wait list."""
        if before is None:
            parent.first = behind
        else:
            self.get(TreeNode, before).behind = behind
        if behind is None:
            parent.last = before
        else:
            self.get(TreeNode, behind).before = before

    def mutations(self) -> list[Mutation]:
        """The mutations for all changed rows."""
        rows = ((key, _encode(row) if row.is_needed else None) for key, row in self._rows.items())
        return [Mutation(key, raw) for key, raw in rows if raw != self._stored.get(key)]


def row_id(partition_key: int, *names: str) -> bytes:
    """The id of a counter or queue. Only the last name may contain a comma."""
    return raw_id(partition_key, digest_of(*[name.encode() for name in names]))


def read_ticket(tables: TableReader, invocation: RawInvocationId) -> QueueEntry | None:
    """The ticket of an invocation. None for an invocation without a scope."""
    return QueueTree(tables).find(QueueEntry, TICKET + invocation)


def read_rules_version(tables: TableReader) -> int:
    """The version of the rule book that the partition applies."""
    return QueueTree(tables).ensure(Root(ROOT)).rules_version


def due_key(ticket: QueueEntry, due_ms: int) -> bytes:
    """The key of the index row that orders a queue's tickets by their due time."""
    time = min(max(due_ms, 0), _TIME_MAX).to_bytes(8, "big")
    return DUE + ticket.queue[KIND_BYTES:] + time + ticket.id


def first_due(tables: TableReader, queue: Queue) -> RawInvocationId | None:
    """The queue's delayed or backing-off invocation that is due first, or None."""
    for key, _ in tables.scan(DUE + queue.id, successor(DUE + queue.id), rows_max=1):
        return RawInvocationId(key[-RAW_ID_BYTES:])
    return None
