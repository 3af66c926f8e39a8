"""Recovers a Raft group from one voter after the permanent loss of its majority.

    what N2 has   1/1 2/1 3/2 | 4/2 5/2        | commit
                  ----------------------------
    recovery      1/1 2/1 3/2 4/2 5/2 6/3* 7/3 7/3 ...|      6 = "N2 is the only voter"

This is outside of Raft. Commands that the lost voters had committed and this voter never received
are lost. All entries of this voter count as committed from now on. A majority may or may not have
had the last of them. Keep them: at worst a request with unknown outcome takes effect. Dropping them
could lose an acknowledged write.

The new voters carry a mark, the time of the recovery. The group uses it to reject former voters
that come back (`roles.metadata_server.raft_transport`): their committed entries may differ from
these, and together they might have their old majority.

Everything is written in one batch with its own term, so a crash leaves either the former group or
the new one. `commands` are proposals in the same batch, for the changes that the state machine
needs.

Driven by `roles.metadata_server.recovery`.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from restate_node.protocol.raft.log import RaftLog
from restate_node.protocol.raft.ready import RestoredState
from restate_node.types.ids import PlainNodeId, Version
from restate_node.types.raft import (
    Entry,
    EntryKind,
    HardState,
    Index,
    Term,
    Voters,
    encode_voters,
)


class GroupRecovery(msgspec.Struct, frozen=True):
    """The state that recovers a Raft group. Persist it in one batch, after the stored entries."""

    voters: Voters
    hard_state: HardState
    entries: tuple[Entry, ...]


def voters_after(
    restored: RestoredState, me: PlainNodeId, storage_id: int, now_millis: int
) -> Voters:
    """The voters after a recovery: only this node, with its present storage.

    The recovery's timestamp is later than that of the previous one, even if the clock went back.
    """
    before = stored_voters(restored)
    mark = max(now_millis, before.recovered_at_millis + 1)
    return Voters(Version(before.version + 1), {me: storage_id}, mark)


def stored_voters(restored: RestoredState) -> Voters:
    """The stored voters, committed or not."""
    return _log(restored).voters


def recover(
    restored: RestoredState, voters: Voters, me: PlainNodeId, commands: Sequence[bytes]
) -> GroupRecovery:
    """Recover a Raft group with `me` as its only voter, and commit the commands.

    `voters` must contain only `me`.
    """
    assert list(voters.created_at_millis) == [me], "a group is recovered from one voter"
    log = _log(restored)
    assert voters.recovered_at_millis > log.voters.recovered_at_millis, "the mark must increase"
    term = Term(max(restored.hard_state.term, log.last_term) + 1)
    contents = [
        (EntryKind.CONFIGURATION, encode_voters(voters)),
        *((EntryKind.NORMAL, command) for command in commands),
    ]
    entries = tuple(
        Entry(Index(index), term, kind, data)
        for index, (kind, data) in enumerate(contents, start=log.last_index + 1)
    )
    return GroupRecovery(voters, HardState(term, me, entries[-1].index), entries)


def _log(restored: RestoredState) -> RaftLog:
    return RaftLog(restored.snapshot, restored.entries, restored.hard_state.commit)
