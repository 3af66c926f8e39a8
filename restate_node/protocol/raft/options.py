"""The limits and timeouts of a Raft replica. Times are in ticks of the driver."""

from __future__ import annotations

from dataclasses import dataclass

MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class RaftOptions:
    """The options of one replica. `validate` checks the relations between them."""

    election_ticks: int = 10
    """A follower campaigns after this time without a leader, plus up to half of it at random."""
    heartbeat_ticks: int = 2
    """The interval between heartbeats of a leader."""
    append_entries_max: int = 256
    """The most entries in one `AppendEntries`."""
    append_bytes_max: int = MIB
    """The most bytes of entry data in one `AppendEntries`. A larger entry is sent alone."""
    in_flight_max: int = 64
    """The most unanswered `AppendEntries` for each follower."""
    uncommitted_entries_max: int = 4096
    """Uncommitted entries at which a leader rejects proposals."""
    proposal_bytes_max: int = 33 * MIB
    """The size limit of one proposal."""
    apply_entries_max: int = 1024
    """The most committed entries in one `Ready`."""
    reads_max: int = 4096
    """The most linearizable reads that may wait for a quorum."""
    outbox_messages_max: int = 4096
    """With this many unsent messages, as when its disk hangs, a replica drops incoming messages."""
    story_events_max: int = 32
    """How many recent events the message of an `IllegalState` includes."""

    def validate(self) -> None:
        """Check the options. Raises ValueError if the options contradict each other."""
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError(
                f"heartbeat_ticks={self.heartbeat_ticks} must lie between 0 and "
                f"election_ticks={self.election_ticks}: lower it, or raise election_ticks"
            )
        for name in self.__slots__:
            if getattr(self, name) < 1:
                raise ValueError(f"{name}={getattr(self, name)} must be at least 1")
