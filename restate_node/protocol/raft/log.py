"""One replica's log in memory: a snapshot, the entries after it, and the positions below.

       base        applied   handed_out     committed    stable      last
        |             |          |              |           |          |
    ----+-------------+----------+--------------+-----------+----------+
    gone|  applied by | being    | decided, may | on disk,  | only in memory
        |  the driver | applied  | be applied   | may change|

Invariants: `base <= applied <= handed_out <= committed <= last` and `stable <= last`. An entry at
or below `committed` never changes. A new leader may replace entries above it. `stable` then moves
back, so that the replacement is persisted again.

The log also knows the voters, because its entries decide them. The newest `CONFIGURATION` entry
takes effect as soon as it is *in* the log (Raft dissertation, 4.1), and loses its effect if it is
replaced.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence

from restate_node.types.raft import (
    Entry,
    EntryKind,
    Index,
    Snapshot,
    SnapshotMeta,
    Term,
    Voters,
    decode_voters,
)


class RaftLog:
    """A Raft log in memory: its entries, newest snapshot, and commit and apply positions."""

    __slots__ = (
        "_entries",
        "_voter_indexes",
        "_voter_values",
        "applied",
        "base_index",
        "base_term",
        "committed",
        "handed_out",
        "snapshot",
        "snapshot_to_install",
        "stable",
    )

    def __init__(self, snapshot: Snapshot, entries: Sequence[Entry], commit: Index) -> None:
        """Restore the log from the stored state. Entries that the snapshot covers are ignored."""
        self._entries: list[Entry] = []
        self._start_from(snapshot)
        for entry in entries:
            if entry.index > snapshot.meta.index:
                assert entry.index == self.last_index + 1, "the stored entries have a gap"
                self._push(entry)
        self.stable = self.last_index
        self.committed = max(commit, self.committed)
        assert self.committed <= self.last_index, (
            "the stored commit index is above the stored entries"
        )

    def _start_from(self, snapshot: Snapshot) -> None:
        meta = snapshot.meta
        self.snapshot = snapshot
        self.snapshot_to_install: Snapshot | None = None
        self.base_index = meta.index
        self.base_term = meta.term
        self.applied = self.handed_out = self.committed = self.stable = meta.index
        self._entries.clear()
        self._voter_indexes = [meta.index]
        self._voter_values = [meta.members]

    # -- reading

    @property
    def first_index(self) -> Index:
        return Index(self.base_index + 1)

    @property
    def last_index(self) -> Index:
        return Index(self.base_index + len(self._entries))

    @property
    def last_term(self) -> Term:
        return self._entries[-1].term if self._entries else self.base_term

    @property
    def voters(self) -> Voters:
        """The voters in effect, committed or not."""
        return self._voter_values[-1]

    @property
    def voters_index(self) -> Index:
        """The index of the entry that defines `voters`."""
        return self._voter_indexes[-1]

    def voters_at(self, index: Index) -> Voters:
        """The voters in effect at an index, which must not be below the base."""
        position = bisect_right(self._voter_indexes, index) - 1
        assert position >= 0, f"the voters at index {index} are compacted"
        return self._voter_values[position]

    def term(self, index: Index) -> Term | None:
        """The entry's term. None if the entry is compacted or does not exist yet."""
        position = index - self.base_index
        if position == 0:
            return self.base_term
        if 0 < position <= len(self._entries):
            return self._entries[position - 1].term
        return None

    def between(self, first: Index, last: Index) -> list[Entry]:
        """The entries `first..last`, inclusive. All of them must exist."""
        assert first > self.base_index and last <= self.last_index, (
            "entries outside the log requested"
        )
        return self._entries[first - self.base_index - 1 : last - self.base_index]

    def batch(self, first: Index, entries_max: int, bytes_max: int) -> tuple[Entry, ...]:
        """As many entries from `first` as the limits allow, but at least one if there is any."""
        start = first - self.base_index - 1
        candidates = self._entries[start : start + entries_max]
        bytes_total = 0
        for count, entry in enumerate(candidates):
            bytes_total += len(entry.data)
            # The first entry always goes, or a large one would block its follower forever.
            if count and bytes_total > bytes_max:
                return tuple(candidates[:count])
        return tuple(candidates)

    def covers(self, last_index: Index, last_term: Term) -> bool:
        """Whether a log with this last entry is at least as complete as this one (Raft, 5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def agreement(self, index: Index, term: Term) -> Index:
        """The highest index, at most `index`, at which this log may match another log.

        The other log's entry at `index` has the Raft term `term`.
        """
        index = min(index, self.last_index)
        while index > self.base_index and (self.term(index) or 0) > term:
            index = Index(index - 1)
        return index

    # -- writing

    def append(self, term: Term, kind: EntryKind, data: bytes) -> Index:
        """Append a new entry. Only a leader does this."""
        assert term >= self.last_term, "the terms of a log only increase"
        index = Index(self.last_index + 1)
        self._push(Entry(index, term, kind, data))
        return index

    def merge(self, entries: Sequence[Entry]) -> None:
        """Add entries from the leader after a matching entry. They replace conflicting entries."""
        for position, entry in enumerate(entries):
            if self.term(entry.index) == entry.term:
                # Cutting here would let a late append delete newer, acknowledged entries.
                continue
            self._cut(entry.index)
            assert entry.index == self.last_index + 1, "the entries leave a gap"
            assert self.last_term <= entry.term <= entries[-1].term, "terms only increase"
            for new in entries[position:]:
                self._push(new)
            assert self.last_index == entries[-1].index, "the entries are not consecutive"
            return

    def commit_to(self, index: Index) -> bool:
        """Advance the commit index, at most to the last entry. Returns whether it moved."""
        index = min(index, self.last_index)
        if index <= self.committed:
            return False
        self.committed = index
        self.check_positions()
        return True

    def install(self, snapshot: Snapshot) -> None:
        """Replace the whole log. `snapshot_to_install` passes the snapshot to the driver."""
        assert snapshot.meta.index > self.committed, "a snapshot must not replace committed entries"
        self._start_from(snapshot)
        self.snapshot_to_install = snapshot

    def compact(self, index: Index, snapshot: Snapshot) -> None:
        """Delete the entries up to `index`. Followers that need them get the snapshot."""
        meta = snapshot.meta
        assert index <= meta.index <= self.applied, "a snapshot covers applied entries only"
        # The leader's snapshot may have replaced the log while the driver stored this one.
        if meta.index > self.snapshot.meta.index:
            self.snapshot = snapshot
        if index <= self.base_index:
            return
        term = self.term(index)
        assert term is not None
        voters = self.voters_at(index)
        keep = bisect_right(self._voter_indexes, index)
        self._voter_indexes[:keep] = [index]
        self._voter_values[:keep] = [voters]
        del self._entries[: index - self.base_index]
        self.base_index, self.base_term = index, term
        assert index <= self.snapshot.meta.index, "no snapshot covers the deleted entries"
        self.check_positions()

    def persisted(self, entries: Sequence[Entry]) -> None:
        """Record that the entries are durable. Entries replaced meanwhile do not count."""
        for entry in reversed(entries):
            if entry.index <= self.stable:
                return
            # Otherwise the entry's replacement would count as durable, and never be written.
            if self.term(entry.index) == entry.term:
                self.stable = entry.index
                return

    def check_positions(self) -> None:
        """Assert the invariants, after a position has moved."""
        last = self.last_index
        assert self.base_index <= self.applied <= self.handed_out <= self.committed <= last, (
            "the positions of the log are out of order"
        )
        assert self.stable <= last, "an entry that the log lacks counts as stored"

    def snapshot_meta(self, index: Index) -> SnapshotMeta:
        """The metadata of a snapshot of the state directly after `index`."""
        term = self.term(index)
        assert term is not None, f"entry {index} is not in the log"
        return SnapshotMeta(index, term, self.voters_at(index))

    def _push(self, entry: Entry) -> None:
        self._entries.append(entry)
        if entry.kind is EntryKind.CONFIGURATION:
            self._voter_indexes.append(entry.index)
            self._voter_values.append(decode_voters(entry.data))

    def _cut(self, index: Index) -> None:
        """Delete the entry at `index` and all after it."""
        if index > self.last_index:
            return
        assert index > self.committed, f"entry {index} is committed and cannot be replaced"
        del self._entries[index - self.base_index - 1 :]
        # Otherwise the replacements would be acknowledged without being written.
        self.stable = min(self.stable, self.last_index)
        # Otherwise this replica would count majorities of voters that the group never adopted.
        while self._voter_indexes[-1] >= index:
            self._voter_indexes.pop()
            self._voter_values.pop()
