"""One replica on a simulated disk. The test plays its peers and its callers."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from restate_node.protocol.metadata_kv import encode_command
from restate_node.protocol.raft.options import RaftOptions
from restate_node.protocol.raft.ready import RemoveVoter, RestoredState
from restate_node.protocol.raft.state import IllegalState
from restate_node.roles.metadata_server.metadata_store import (
    ChangeRefused,
    Replica,
    ReplicaUnavailable,
)
from restate_node.roles.metadata_server.storage import RaftStorage
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.types.cluster.metadata_kv import (
    Done,
    Put,
    Rejected,
    RequestId,
    Unconditional,
    VersionedValue,
)
from restate_node.types.ids import PlainNodeId, Version
from restate_node.types.options.metadata_server import MetadataServerOptions
from restate_node.types.raft import (
    AppendEntries,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    Index,
    InstallSnapshot,
    RaftMessage,
    Snapshot,
    SnapshotMeta,
    Term,
    Vote,
    VoteReply,
    Voters,
)
from tests.waiting import until
from tests.worlds import simulated

ME, N2, N3 = PlainNodeId(1), PlainNodeId(2), PlainNodeId(3)
STORAGE_ID = 7
TRIM_THRESHOLD = 4


def put(number: int, data: bytes = b"") -> Put:
    return Put(RequestId(1, number), "key", VersionedValue(Version(number), data), Unconditional())


def entries(count: int) -> tuple[Entry, ...]:
    """Each of them writes its index as the version of the key."""
    indexes = map(Index, range(1, count + 1))
    return tuple(Entry(n, Term(1), EntryKind.NORMAL, encode_command(put(n))) for n in indexes)


class Voter:
    """A running replica, its disk, and the messages that it has sent."""

    def __init__(self, loop: SimLoop, *peers: PlainNodeId, log: tuple[Entry, ...] = ()) -> None:
        self._loop = loop
        self._process = loop.boot("n1")
        self.volume = SimVolume("n1", loop.streams.stream("disk"))
        self.sent: list[RaftMessage] = []
        voters = Voters(Version(1), dict.fromkeys((ME, *peers), STORAGE_ID))
        snapshot = Snapshot(SnapshotMeta(Index(0), Term(0), voters), b"")
        restored = RestoredState(HardState(Term(1)), snapshot, log)
        storage = RaftStorage.open(SimDisk(self.volume, self._process))
        options = MetadataServerOptions(log_trim_threshold=TRIM_THRESHOLD)
        self.replica = Replica(
            ME, STORAGE_ID, storage, restored, options, Random(1), lambda *_: None
        )
        self.replica.attach(self.sent.append, lambda: None)
        self.running = loop.spawn(self._process, self.replica.run())

    def after_crash(self) -> RestoredState:
        self._loop.kill(self._process)
        return RaftStorage.open(SimDisk(self.volume, self._loop.boot("n1"))).load().raft

    def votes(self) -> list[VoteReply]:
        return [message for message in self.sent if isinstance(message, VoteReply)]


async def lone_leader(loop: SimLoop) -> Voter:
    voter = Voter(loop)
    await asyncio.sleep(1)
    return voter


@simulated()
async def test_a_vote_is_sent_only_when_it_is_durable(loop: SimLoop) -> None:
    """Goal: a crash cannot take back a vote. How: the disk stalls; crash after the reply."""
    voter = Voter(loop, N2)
    voter.volume.stall(0.5)
    voter.replica.receive(Vote(N2, ME, Term(5), Index(0), Term(0), transfer=True))
    assert await until(voter.votes) >= 0.5
    assert voter.after_crash().hard_state == HardState(Term(5), N2)


@simulated()
async def test_a_read_waits_for_all_committed_entries(loop: SimLoop) -> None:
    """Goal: a new leader answers no stale value. How: it commits more than it applies at once."""
    count = 2 * RaftOptions().apply_entries_max + 1
    voter = Voter(loop, log=entries(count))
    voter.volume.stall(0.5)
    await until(lambda: voter.replica.leads)
    await voter.replica.read_barrier()
    assert voter.replica.kv.get("key") == put(count).value


@simulated()
async def test_a_replica_stops_at_an_illegal_state(loop: SimLoop) -> None:
    """Goal: it does not go on, and takes no further message. How: two leaders of one term."""
    voter = Voter(loop, N2, N3)
    for leader, term in ((N2, 2), (N3, 2), (N3, 3)):
        voter.replica.receive(Heartbeat(leader, ME, Term(term), Index(0), 0))
    with pytest.raises(IllegalState, match="also a leader"):
        await asyncio.wait_for(voter.running, 1)
    assert voter.sent == [] and voter.replica.status.term == 2


@simulated()
async def test_a_refused_proposal_is_final(loop: SimLoop) -> None:
    """Goal: the caller gets the reason. How: a value above the limit; remove the last voter."""
    replica = (await lone_leader(loop)).replica
    outcome = await replica.execute(put(1, bytes(RaftOptions().proposal_bytes_max)))
    assert isinstance(outcome, Rejected) and replica.kv.get("key") is None
    with pytest.raises(ChangeRefused):
        await replica.change_voters(RemoveVoter(ME))


@simulated()
async def test_a_full_disk_sends_callers_elsewhere(loop: SimLoop) -> None:
    """Goal: a later request fails at once, and is never applied. How: one write waits for space."""
    voter = await lone_leader(loop)
    voter.volume.capacity_bytes = voter.volume.used_bytes
    waiting = asyncio.create_task(voter.replica.execute(put(1)))
    await asyncio.sleep(0.1)
    with pytest.raises(ReplicaUnavailable, match="is full"):
        await voter.replica.execute(put(2))
    voter.volume.capacity_bytes = None
    assert await waiting == Done()
    assert voter.replica.kv.get("key") == put(1).value


@simulated()
async def test_a_caller_that_has_left_keeps_no_other_waiting(loop: SimLoop) -> None:
    """Goal: the other learns that its outcome is unknown. How: cancel one write, and stop."""
    voter = await lone_leader(loop)
    voter.volume.stall(10)
    left, staying = (asyncio.create_task(voter.replica.execute(put(n))) for n in (1, 2))
    await asyncio.sleep(0.1)
    left.cancel()
    voter.running.cancel()
    with pytest.raises(ReplicaUnavailable, match="lost the leadership") as raised:
        await staying
    assert raised.value.maybe_executed


@simulated()
async def test_the_stored_log_stays_short(loop: SimLoop) -> None:
    """Goal: a snapshot replaces old entries. How: write many small values, and crash."""
    voter = await lone_leader(loop)
    for number in range(1, 5 * TRIM_THRESHOLD):
        await voter.replica.execute(put(number))
    stored = voter.after_crash()
    assert len(stored.entries) <= 2 * TRIM_THRESHOLD <= stored.snapshot.meta.index


@simulated()
async def test_a_snapshot_of_the_leader_overtakes_a_trim(loop: SimLoop) -> None:
    """Goal: the follower installs it. How: it arrives during the sync that makes a trim due."""
    voter = Voter(loop, N2)
    replica, last = voter.replica, Index(TRIM_THRESHOLD)
    voter.volume.stall(0.5)
    replica.receive(AppendEntries(N2, ME, Term(1), Index(0), Term(0), last, entries(last)))
    await asyncio.sleep(0.1)
    snapshot = Snapshot(SnapshotMeta(Index(100), Term(1), replica.voters), replica.kv.snapshot())
    replica.receive(InstallSnapshot(N2, ME, Term(1), snapshot))
    await asyncio.sleep(0.6)
    assert voter.after_crash().snapshot == snapshot
