"""Single rules of the core, with messages that are hard to cause in a transcript."""

from __future__ import annotations

import random
from itertools import pairwise

import msgspec
import pytest

from restate_node.protocol.raft.core import IllegalState, RaftCore
from restate_node.protocol.raft.log import RaftLog
from restate_node.protocol.raft.options import RaftOptions
from restate_node.protocol.raft.ready import (
    AddVoter,
    Busy,
    ProposalId,
    ProposalRefused,
    ReadQueued,
    RemoveVoter,
    RestoredState,
)
from restate_node.protocol.raft.voters import VoteResult, majority_value, tally
from restate_node.types.ids import PlainNodeId, Version
from restate_node.types.raft import (
    AppendEntries,
    AppendEntriesReply,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Index,
    InstallSnapshot,
    InstallSnapshotReply,
    PreVote,
    PreVoteReply,
    RaftMessage,
    Snapshot,
    SnapshotMeta,
    Term,
    TimeoutNow,
    Vote,
    VoteReply,
    Voters,
    decode_voters,
    encode_voters,
)

ME, PEER, OTHER, STRANGER = (PlainNodeId(node) for node in (1, 2, 3, 9))
THREE = Voters(Version(1), {ME: 100, PEER: 200, OTHER: 300})
ALONE = Voters(Version(1), {ME: 100})


def entries(*terms: int) -> tuple[Entry, ...]:
    """Entries from index 1 with these terms."""
    return tuple(
        Entry(Index(index), Term(term), EntryKind.NORMAL, b"x")
        for index, term in enumerate(terms, start=1)
    )


def replica(
    *terms: int,
    voters: Voters = THREE,
    voted_for: PlainNodeId | None = None,
    commit: int = 0,
    storage_id: int = 100,
    options: RaftOptions | None = None,
) -> RaftCore:
    """A replica of term 5 that restarts with entries of these terms."""
    hard_state = HardState(Term(5), voted_for, Index(commit))
    snapshot = Snapshot(SnapshotMeta(members=voters))
    restored = RestoredState(hard_state, snapshot, entries(*terms))
    return RaftCore(ME, storage_id, options or RaftOptions(), random.Random(1), restored)


def work(core: RaftCore) -> tuple[RaftMessage, ...]:
    """Handle all `Ready` batches and return their messages."""
    messages: list[RaftMessage] = []
    while (ready := core.take_ready()) is not None:
        messages.extend(ready.messages)
        core.advance(ready)
    return tuple(messages)


@pytest.mark.parametrize(
    ("term", "last", "voted_for", "granted"),
    [
        (6, (3, 5), None, True),
        (6, (2, 5), None, False),
        (6, (9, 4), None, False),
        (6, (1, 6), None, True),
        (6, (3, 5), OTHER, True),
        (5, (3, 5), OTHER, False),
        (5, (3, 5), PEER, True),
        (4, (9, 9), None, None),
    ],
)
def test_vote(
    term: int, last: tuple[int, int], voted_for: PlainNodeId | None, granted: bool | None
) -> None:
    """Goal: a vote goes once per term, to a log that covers ours. How: a table against a
    log that ends at 3/5; None: no answer at all."""
    core = replica(1, 1, 5, voted_for=voted_for)
    core.receive(Vote(PEER, ME, Term(term), Index(last[0]), Term(last[1])))
    expected = () if granted is None else (VoteReply(ME, PEER, Term(term), granted),)
    assert work(core) == expected


def test_commit_stops_where_the_logs_are_known_to_agree() -> None:
    """Goal: a follower does not commit entries that its leader has not confirmed. How: an append
    that matches at 1 and commits up to 3, while entries 2 and 3 are from another leader.
    """
    core = replica(1, 2, 2)
    core.receive(AppendEntries(PEER, ME, Term(6), Index(1), Term(1), Index(3)))
    assert core.status().committed == 1
    core.receive(Heartbeat(PEER, ME, Term(6), Index(1), 0))
    assert core.status().committed == 1


@pytest.mark.parametrize(
    ("message", "is_heard"),
    [
        (PreVote(STRANGER, ME, Term(6), Index(3), Term(5)), False),
        (Vote(STRANGER, ME, Term(6), Index(3), Term(5)), False),
        (Vote(STRANGER, ME, Term(6), Index(4), Term(5)), True),
        (AppendEntriesReply(STRANGER, ME, Term(9), False, Index(0)), False),
        (VoteReply(STRANGER, ME, Term(9), True), False),
        (TimeoutNow(STRANGER, ME, Term(5)), False),
        (Heartbeat(STRANGER, ME, Term(6), Index(0), 0), True),
        (Heartbeat(PEER, OTHER, Term(6), Index(0), 0), False),
        (Heartbeat(PEER, ME, Term(6), Index(0), 0), True),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, msgspec.Struct) else str(value),
)
def test_trust(message: RaftMessage, is_heard: bool) -> None:
    """Goal: messages from unknown or wrong nodes change nothing, but an unknown voter can become
    leader. How: a table against a log that ends at 3/5; compare status and replies.
    """
    core = replica(1, 1, 5)
    before = core.status()
    work(core)
    core.receive(message)
    assert (bool(work(core)) or core.status() != before) is is_heard


@pytest.mark.parametrize(("storage_id", "campaigns"), [(100, True), (101, False)])
def test_lost_storage_does_not_campaign(storage_id: int, campaigns: bool) -> None:
    """Goal: a node with a replaced disk is no longer the same voter. How: let it time out."""
    core = replica(storage_id=storage_id)
    for _ in range(20):
        core.tick()
    assert bool(work(core)) is campaigns


def test_two_leaders_in_a_term_tell_a_story() -> None:
    """Goal: a violated rule stops the replica and is explained. How: two leaders of term 6."""
    core = replica()
    core.receive(Heartbeat(PEER, ME, Term(6), Index(0), 0))
    with pytest.raises(
        IllegalState, match=r"N3 is also a leader of this term.*Heartbeat N2 6.*becomes"
    ):
        core.receive(Heartbeat(OTHER, ME, Term(6), Index(0), 0))


def test_one_ready_at_a_time() -> None:
    """Goal: a driver that skips `advance` gets an error. How: take twice; advance a wrong one."""
    core = replica(voters=ALONE)
    ready = core.take_ready()
    assert ready is not None
    with pytest.raises(IllegalState, match="call advance first"):
        core.take_ready()
    core.advance(ready)
    with pytest.raises(IllegalState, match="not the latest"):
        core.advance(ready)


def test_entries_replaced_while_being_persisted_are_persisted_again() -> None:
    """Goal: messages may arrive while a `Ready` is under way. How: replace entries then."""
    core = replica(1)
    core.receive(
        AppendEntries(PEER, ME, Term(6), Index(1), Term(1), Index(0), entries(1, 6, 6)[1:])
    )
    taken = core.take_ready()
    assert taken is not None and [entry.index for entry in taken.entries] == [2, 3]
    core.receive(
        AppendEntries(OTHER, ME, Term(7), Index(2), Term(6), Index(0), entries(1, 6, 7)[2:])
    )
    core.advance(taken)
    again = core.take_ready()
    assert again is not None
    assert [(entry.index, entry.term) for entry in again.entries] == [(3, 7)]


def test_proposals_are_bounded() -> None:
    """Goal: a leader limits its uncommitted entries. How: propose up to each limit."""
    options = RaftOptions(uncommitted_entries_max=3, proposal_bytes_max=4, reads_max=1)
    core = replica(voters=ALONE, options=options)
    assert isinstance(core.propose(b"12345"), ProposalRefused)
    assert [type(core.propose(b"1")) for _ in range(3)] == [ProposalId, ProposalId, Busy]
    core.read_index(b"a")
    assert isinstance(core.read_index(b"b"), Busy)
    work(core)
    assert isinstance(core.propose(b"1"), ProposalId)


def test_appends_are_bounded() -> None:
    """Goal: appends keep their limits of size and number. How: many entries to one follower."""
    options = RaftOptions(append_entries_max=2, append_bytes_max=10, in_flight_max=2)
    voters = Voters(Version(1), {ME: 100, PEER: 200})
    core = replica(voters=voters, options=options)
    core.campaign()
    core.receive(VoteReply(PEER, ME, Term(6), True))
    term = Term(core.status().term + 1)
    core.receive(TimeoutNow(PEER, ME, core.status().term))
    core.receive(VoteReply(PEER, ME, term, True))
    work(core)
    core.receive(AppendEntriesReply(PEER, ME, term, True, Index(1)))
    for size in (1, 1, 1, 9, 9, 50, 1):
        core.propose(bytes(size))
    batches = [
        [len(entry.data) for entry in message.entries]
        for message in work(core)
        if isinstance(message, AppendEntries)
    ]
    assert batches == [[1, 1], [1, 9]]
    core.receive(AppendEntriesReply(PEER, ME, term, True, Index(5)))
    batches = [
        [len(entry.data) for entry in message.entries]
        for message in work(core)
        if isinstance(message, AppendEntries)
    ]
    assert batches == [[9], [50]]


@pytest.mark.parametrize(
    ("field", "value"), [("election_ticks", 2), ("heartbeat_ticks", 0), ("append_entries_max", 0)]
)
def test_options_are_validated(field: str, value: int) -> None:
    """Goal: contradicting options are refused at the start. How: a table of wrong fields."""
    options = RaftOptions(**{field: value})
    with pytest.raises(ValueError, match=field):
        options.validate()


@pytest.mark.parametrize(
    ("votes", "expected"),
    [
        ({}, VoteResult.UNDECIDED),
        ({1: True}, VoteResult.UNDECIDED),
        ({1: True, 2: True}, VoteResult.WON),
        ({1: True, 9: True}, VoteResult.UNDECIDED),
        ({1: True, 2: False}, VoteResult.UNDECIDED),
        ({2: False, 3: False}, VoteResult.LOST),
    ],
)
def test_tally(votes: dict[int, bool], expected: VoteResult) -> None:
    """Goal: a majority of the voters decides, strangers do not count. How: a table of votes."""
    assert tally(THREE, {PlainNodeId(node): vote for node, vote in votes.items()}) is expected


@pytest.mark.parametrize(
    ("reached", "expected"),
    [([], 0), ([4], 4), ([4, 9], 4), ([1, 5, 9], 5), ([1, 2, 3, 4], 2), ([9, 9, 1, 2, 3], 3)],
)
def test_majority_value(reached: list[int], expected: int) -> None:
    """Goal: the value that a majority has reached. How: a table of one to five voters."""
    voters = Voters(Version(1), {PlainNodeId(node): 0 for node in range(len(reached))})
    assert majority_value(voters, lambda node: reached[node]) == expected


def test_nouns_survive_the_wire() -> None:
    """Goal: messages survive encoding. How: encode and decode messages as the union."""
    decoder = msgspec.msgpack.Decoder(RaftMessage)
    for message in (
        AppendEntries(ME, PEER, Term(1), Index(0), Term(0), Index(0), entries(1, 2)),
        Vote(ME, PEER, Term(1), Index(0), Term(0), True),
        TimeoutNow(ME, PEER, Term(1)),
    ):
        assert decoder.decode(msgspec.msgpack.encode(message)) == message
    assert decode_voters(encode_voters(THREE)) == THREE


def test_an_election_begins_within_one_and_a_half_timeouts() -> None:
    """Goal: a fail-over has a bound, and candidates differ. How: pre-votes without answers."""
    core, campaigns = replica(), []
    for tick in range(1000):
        core.tick()
        if work(core):
            campaigns.append(tick)
    assert {later - earlier for earlier, later in pairwise(campaigns)} == set(range(10, 16))


def test_unsent_replies_are_bounded() -> None:
    """Goal: a disk that hangs for days does not fill the memory. How: heartbeats, and a driver
    that takes no `Ready`.
    """
    restored = RestoredState(snapshot=Snapshot(SnapshotMeta(members=THREE)))
    core = RaftCore(ME, 100, RaftOptions(outbox_messages_max=3), random.Random(1), restored)
    for _ in range(10):
        core.receive(Heartbeat(PEER, ME, Term(1), Index(0), 0))
    ready = core.take_ready()
    assert ready is not None and len(ready.messages) == 3


def snapshot_at(index: int) -> Snapshot:
    return Snapshot(SnapshotMeta(Index(index), Term(1), THREE), b"state at %d" % index)


@pytest.mark.parametrize(("granted_for", "term"), [(5, 5), (6, 6), (7, 5)])
def test_a_pre_vote_counts_only_for_its_term(granted_for: int, term: int) -> None:
    """Goal: a grant of another election starts no term. How: ask for term 6, and get a grant."""
    core = replica()
    core.campaign()
    core.receive(PreVoteReply(PEER, ME, Term(granted_for), True))
    assert core.status().term == term


@pytest.mark.parametrize(("storage_id", "term"), [(100, 6), (101, 5)])
def test_lost_storage_does_not_take_over(storage_id: int, term: int) -> None:
    """Goal: only a voter votes for itself. How: the leader hands over to a replaced disk."""
    core = replica(storage_id=storage_id)
    core.receive(TimeoutNow(PEER, ME, Term(5)))
    assert core.status().term == term


def test_a_late_snapshot_takes_nothing_back() -> None:
    """Goal: committed entries stay. How: the snapshot at 2 arrives after that at 4."""
    core = replica()
    for index in (4, 2):
        core.receive(InstallSnapshot(PEER, ME, Term(5), snapshot_at(index)))
        assert work(core) == (InstallSnapshotReply(ME, PEER, Term(5), Index(4)),)


def test_a_restart_skips_the_entries_of_its_snapshot() -> None:
    """Goal: no entry is applied twice. How: a crash came between snapshot and truncation."""
    log = RaftLog(snapshot_at(2), entries(1, 1, 5), Index(0))
    assert (log.applied, log.committed, log.last_index, log.term(Index(3))) == (2, 2, 3, 5)


def test_late_work_of_the_driver_leaves_a_newer_snapshot() -> None:
    """Goal: the log never goes back. How: a write and a compaction end after that snapshot."""
    log = RaftLog(snapshot_at(4), (), Index(4))
    log.persisted(entries(1, 1))
    log.compact(Index(2), snapshot_at(2))
    assert (log.snapshot, log.base_index, log.stable) == (snapshot_at(4), 4, 4)


@pytest.mark.parametrize(("calm_ticks", "timeout"), [(0, 40), (800, 20), (1200, 10), (2000, 10)])
def test_the_election_timeout_follows_failed_terms(calm_ticks: int, timeout: int) -> None:
    """Goal: slow voters get time, and failovers become fast again. How: three terms commit
    nothing; then a leader stays for a while, and falls silent.
    """
    core = replica()
    for term in (6, 7, 8):
        core.receive(Heartbeat(PEER, ME, Term(term), Index(0), 0))
    for _ in range(calm_ticks):
        core.tick()
        core.receive(Heartbeat(PEER, ME, Term(8), Index(0), 0))
        work(core)
    work(core)
    silent_ticks = 0
    while not work(core):
        core.tick()
        silent_ticks += 1
    assert timeout <= silent_ticks <= 1.5 * timeout


@pytest.mark.parametrize(
    ("message", "reply"),
    [
        (
            Heartbeat(PEER, ME, Term(4), Index(0), 0),
            AppendEntriesReply(ME, PEER, Term(5), False, Index(0)),
        ),
        (PreVote(PEER, ME, Term(4), Index(9), Term(4)), PreVoteReply(ME, PEER, Term(5), False)),
        (PreVote(PEER, ME, Term(5), Index(9), Term(4)), PreVoteReply(ME, PEER, Term(5), False)),
    ],
)
def test_a_sender_that_is_behind_is_refused(message: RaftMessage, reply: RaftMessage) -> None:
    """Goal: it learns the term, and gains nothing. How: the vote of term 5 is given."""
    core = replica(voted_for=OTHER)
    core.receive(message)
    assert work(core) == (reply,)


@pytest.mark.parametrize("transfer", [False, True])
def test_a_follower_with_a_leader_votes_only_in_a_transfer(transfer: bool) -> None:
    """Goal: no candidate deposes a live leader. How: a request directly after a heartbeat."""
    core = replica()
    core.receive(Heartbeat(OTHER, ME, Term(5), Index(0), 0))
    work(core)
    core.receive(Vote(PEER, ME, Term(6), Index(0), Term(0), transfer))
    assert work(core) == ((VoteReply(ME, PEER, Term(6), True),) if transfer else ())


@pytest.mark.parametrize(
    ("sent", "kept"), [((1,), (1, 2)), ((1, 2, 2), (1, 2, 2)), ((1, 3), (1, 3)), ((3,), (3,))]
)
def test_entries_are_merged_after_a_snapshot(sent: tuple[int, ...], kept: tuple[int, ...]) -> None:
    """Goal: known entries are skipped, and conflicting ones replaced. How: terms from index 3."""
    log = RaftLog(snapshot_at(2), entries(1, 1, 1, 2), Index(2))
    log.merge(entries(1, 1, *sent)[2:])
    assert tuple(log.between(Index(3), log.last_index)) == entries(1, 1, *kept)[2:]


def test_a_replaced_change_of_voters_loses_its_effect() -> None:
    """Goal: no replica counts majorities of voters that never were. How: replace that entry."""
    change = Entry(Index(1), Term(1), EntryKind.CONFIGURATION, encode_voters(ALONE))
    log = RaftLog(snapshot_at(0), [change], Index(0))
    assert log.voters == ALONE
    log.merge(entries(2))
    assert log.voters == THREE


def test_a_second_compaction_keeps_the_later_entries() -> None:
    """Goal: only what the snapshot covers is deleted. How: from the base 2 to 3, of 5."""
    stored = entries(1, 1, 1, 2, 2)
    log = RaftLog(snapshot_at(2), stored, Index(3))
    log.applied = log.handed_out = Index(3)
    log.compact(Index(3), snapshot_at(3))
    assert tuple(log.between(log.first_index, log.last_index)) == stored[3:]


@pytest.mark.parametrize(
    ("term", "commit", "storage_id", "is_reverted"),
    [
        pytest.param(5, 3, 100, True, id="an acknowledged entry is missing"),
        pytest.param(5, 2, 100, False, id="only the commit index was lost"),
        pytest.param(4, 3, 100, False, id="a former leader"),
        pytest.param(5, 3, 101, False, id="meant for the former storage"),
    ],
)
def test_a_reverted_storage_stays_mute(
    term: int, commit: int, storage_id: int, is_reverted: bool
) -> None:
    """Goal: it neither votes nor campaigns. How: a heartbeat for a log of two entries."""
    core = replica(1, 1, storage_id=storage_id)
    core.receive(Heartbeat(PEER, ME, term, commit, 0))
    for _ in range(30):
        core.tick()
    core.receive(Vote(OTHER, ME, 9, 9, 9, False))
    assert (core.is_reverted, work(core) == ()) == (is_reverted, is_reverted)


@pytest.mark.parametrize(("answers", "stalled"), [(True, (OTHER,)), (False, ())])
def test_a_leader_names_the_follower_that_stays_behind(answers: bool, stalled: tuple) -> None:
    """Goal: `doctor` can report it, and not one that is down. How: it takes no entry for long."""
    core = replica(1)
    core.campaign()
    for reply in (PreVoteReply(PEER, ME, 6, True), VoteReply(PEER, ME, 6, True)):
        core.receive(reply)
    for _ in range(130):
        work(core)
        core.receive(AppendEntriesReply(PEER, ME, 6, accepted=True, index=2))
        if answers:
            core.receive(HeartbeatReply(OTHER, ME, 6, 0))
        core.tick()
    assert core.stalled_followers() == stalled
    core.receive(AppendEntriesReply(OTHER, ME, 6, accepted=True, index=2))
    assert core.stalled_followers() == ()


def leader_of_three(options: RaftOptions | None = None) -> RaftCore:
    """The leader of term 6. It has committed entry 2, which only PEER has confirmed."""
    core = replica(1, options=options)
    core.campaign()
    for reply in (PreVoteReply(PEER, ME, 6, True), VoteReply(PEER, ME, 6, True)):
        core.receive(reply)
    work(core)
    core.receive(AppendEntriesReply(PEER, ME, 6, accepted=True, index=2))
    work(core)
    return core


def test_heartbeats_keep_their_interval() -> None:
    """Goal: neither a flood nor a gap. How: the ticks after which a leader sends."""
    core, beats = leader_of_three(RaftOptions(heartbeat_ticks=3)), []
    for tick in range(1, 10):
        core.tick()
        if any(isinstance(message, Heartbeat) for message in work(core)):
            beats.append(tick)
    assert beats == [3, 6, 9]


@pytest.mark.parametrize("target", [ME, OTHER, STRANGER])
def test_only_another_voter_can_take_over(target: PlainNodeId) -> None:
    """Goal: no hopeless transfer blocks proposals. How: while OTHER is being removed."""
    core = leader_of_three()
    core.propose_voters(RemoveVoter(OTHER))
    assert isinstance(core.transfer_leadership(target), ProposalRefused)
    assert isinstance(core.propose(b"x"), ProposalId)


def test_confirmed_reads_free_their_places() -> None:
    """Goal: a leader does not become busy for good. How: three rounds at a limit of one read."""
    core = leader_of_three(RaftOptions(reads_max=1))
    for number in (1, 2, 3):
        assert [type(core.read_index(b"")) for _ in range(2)] == [ReadQueued, Busy]
        work(core)
        core.receive(HeartbeatReply(PEER, ME, 6, number))


def test_a_voter_that_is_added_again_has_confirmed_nothing() -> None:
    """Goal: its new storage gets all entries. How: add it in the turn that commits its removal."""
    core = leader_of_three()
    core.receive(AppendEntriesReply(OTHER, ME, 6, accepted=True, index=2))
    work(core)
    core.propose_voters(RemoveVoter(OTHER))
    work(core)
    core.receive(AppendEntriesReply(PEER, ME, 6, accepted=True, index=3))
    assert isinstance(core.propose_voters(AddVoter(OTHER, 301)), ProposalId)
    empty = RaftCore(OTHER, 301, RaftOptions(), random.Random(1), RestoredState())
    for _ in range(50):
        core.tick()
        for message in work(core):
            empty.receive(message)
        for reply in work(empty):
            core.receive(reply)
    assert empty.status().last_index == core.status().last_index == 4
