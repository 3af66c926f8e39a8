"""One simulated TCP connection: two sides, and a pipe in each direction.

    side A: send -> outbox -(end of turn)-> pipe: segments -(delay)-> inbox -> receiver, side B

The outbox lives in the sending process and dies with it. The pipe is the kernel and the wire. The
inbox is the receiving kernel, which delivers frames only while its process runs. So the timers of
pipes belong to the world, and only the last step runs in the context of the receiving incarnation:
it waits while the process is paused, and is dropped if the process is dead.

The connection keeps the guarantees of TCP: frames arrive whole and in order, once or not at all,
and none is lost in the middle. When a connection breaks, a prefix of the frames in flight arrives.
Its end (`CloseSegment`) travels in the pipe like data, so each side gets it at a different time. If
it never arrives, a keep-alive timer detects the loss.

Invariants: `connection_lost` is called once, after it no frame is delivered; a side of a dead
incarnation neither sends nor receives. `SimNetwork` creates connections and decides about faults.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import Enum
from typing import TypeAlias

from restate_node.runtime.ports import FrameLimits, FrameReceiver, Swimlane
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.links import FirewallRule
from restate_node.runtime.simulated.network_context import NetworkContext
from restate_node.runtime.waiters import Waiters


@dataclass(frozen=True, slots=True)
class DataSegment:
    """Frames that left in one write."""

    frames: tuple[bytes, ...]
    size: int


@dataclass(frozen=True, slots=True)
class CloseSegment:
    """The end of the connection; the receiver's `connection_lost` gets `reason`."""

    reason: str


Segment: TypeAlias = DataSegment | CloseSegment


class SideState(Enum):
    OPEN = "open"
    CLOSED = "closed"


@dataclass(slots=True)
class SimMachine:
    """A simulated computer. It runs one process at a time, and may lose its power."""

    powered: bool = True


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The process that owns one side of a connection."""

    machine: SimMachine
    incarnation: Incarnation
    address: str
    limits: FrameLimits

    @property
    def host(self) -> str:
        return self.incarnation.host


class SimConnection:
    """One side of a connection; the FrameConnection port."""

    def __init__(
        self, context: NetworkContext, me: Endpoint, peer: Endpoint, lane: Swimlane
    ) -> None:
        self.context = context
        self.me = me
        self.lane = lane
        self.state = SideState.OPEN
        self.receiver: FrameReceiver | None = None
        self.twin: SimConnection = self
        self.client_and_server = me.host, peer.host
        self.pipe = Pipe(self)
        self._peer = peer.address
        self._unsent_bytes = 0
        self._outbox: list[bytes] = []
        self._inbox: deque[Segment] = deque()
        self._waiters = Waiters()
        self._first_frame_seen = False

    def __repr__(self) -> str:
        return f"{self.me.incarnation}->{self.twin.me.incarnation}/{self.lane.name.lower()}"

    # ------------------------------------------------------------ the port

    @property
    def peer(self) -> str:
        return self._peer

    @property
    def unsent_bytes(self) -> int:
        return self._unsent_bytes

    @property
    def usable(self) -> bool:
        """Whether the process that owns this side may still use it."""
        return self.state is SideState.OPEN and self.me.incarnation.alive

    def send(self, frame: bytes) -> None:
        if len(frame) > self.me.limits.frame_bytes_max:
            raise ValueError(f"frame of {len(frame)} bytes is above the limit: split it")
        if not self.usable:
            return
        self._unsent_bytes += len(frame)
        self._outbox.append(bytes(frame))
        if len(self._outbox) == 1:
            self.context.soon(self._flush)

    async def drained(self) -> None:
        while self.usable and self._unsent_bytes > self.context.options.unsent_bytes_low:
            await self._waiters.wait()

    def close(self, reason: str) -> None:
        if not self.usable:
            return
        self._flush()
        self.pipe.add(CloseSegment("closed by peer"))
        self.lose(reason)

    # ------------------------------------------------------------ sending

    def _flush(self) -> None:
        """Give what was sent in this turn to the kernel, unless the process died before."""
        frames, self._outbox = tuple(self._outbox), []
        if frames and self.usable:
            self.pipe.add(DataSegment(frames, sum(map(len, frames))))

    def taken(self, size: int) -> None:
        """Record that the peer's process has taken `size` bytes."""
        if self.state is SideState.CLOSED:
            return
        self._unsent_bytes -= size
        assert self._unsent_bytes >= 0
        if self._unsent_bytes <= self.context.options.unsent_bytes_low:
            self._waiters.wake()

    # ------------------------------------------------------------ receiving

    def arrive(self, segment: Segment) -> None:
        """Queue a segment that has reached this host, until the receiving process next runs."""
        self._inbox.append(segment)
        self.hand_over_soon()

    def hand_over_soon(self) -> None:
        self.context.soon(self._hand_over, self.me.incarnation)

    def _hand_over(self) -> None:
        """Deliver all arrived frames in one call. Runs as part of the receiving process."""
        if self.receiver is None:
            return
        frames: list[bytes] = []
        while self._inbox and self.state is SideState.OPEN:
            segment = self._inbox.popleft()
            if isinstance(segment, CloseSegment):
                self._deliver(frames)
                self.lose(segment.reason)
                return
            frames.extend(segment.frames)
        self._deliver(frames)

    def _deliver(self, frames: list[bytes]) -> None:
        if not frames or self.receiver is None:
            return
        refused = self._refusal(frames)
        accepted = frames[:refused]
        if accepted:
            self.twin.taken(sum(map(len, accepted)))
            self.receiver.frames_received(accepted)
        if refused is not None:
            size = len(frames[refused])
            self.close(f"frame of {size} bytes from {self._peer} is above the limit")

    def _refusal(self, frames: list[bytes]) -> int | None:
        """Index of the first frame that is too large."""
        for index, frame in enumerate(frames):
            limits = self.me.limits
            first = not self._first_frame_seen
            limit = limits.first_frame_bytes_max if first else limits.frame_bytes_max
            if len(frame) > limit:
                return index
            self._first_frame_seen = True
        return None

    def lose(self, reason: str) -> None:
        """End this side, and notify its receiver in a later turn of the loop. Idempotent."""
        if self.state is SideState.CLOSED:
            return
        self.state = SideState.CLOSED
        self._inbox.clear()
        self._outbox.clear()
        self._unsent_bytes = 0
        self._waiters.wake()
        self.context.trace(f"lost {self!r}: {reason}")
        if self.receiver is not None:
            self.context.soon(self._tell, self.me.incarnation, reason)

    def break_off(self, reason: str) -> None:
        """Break the connection. Each side notices it at its own time, after the frames in
        flight."""
        for end in (self, self.twin):
            end.pipe.truncate()
            late_seconds = self.context.randomness.uniform(0, self.context.options.late_seconds_max)
            end.pipe.add(CloseSegment(reason), late_seconds)

    def _tell(self, reason: str) -> None:
        assert self.receiver is not None
        self.receiver.connection_lost(reason)


class Pipe:
    """The segments in flight in one direction of a connection.

    Each segment has a timer. Any timer that fires delivers the oldest segment, so the order does
    not depend on the timers.
    """

    def __init__(self, source: SimConnection) -> None:
        self._source = source
        self._segments: deque[Segment] = deque()
        self._free_at = 0.0
        self._arrival_last = 0.0
        self._filtered_since: float | None = None

    @property
    def is_empty(self) -> bool:
        return not self._segments

    def add(self, segment: Segment, extra_seconds: float = 0.0) -> None:
        """Send a segment after all others that are in flight."""
        context, source = self._source.context, self._source
        link = context.links.link(source.me.host, source.twin.me.host)
        size = segment.size if isinstance(segment, DataSegment) else 0
        self._free_at = max(self._free_at, context.now()) + size / link.bytes_per_second
        arrival = self._free_at + link.delay(context.randomness) + extra_seconds
        if context.chance(link.loss_probability):
            arrival += context.retransmit_seconds()
        self._arrival_last = max(self._arrival_last, arrival)
        self._segments.append(segment)
        context.at(self._arrival_last, self._arrive)
        if size and context.chance(link.reset_probability):
            source.break_off("connection reset by peer")

    def truncate(self) -> None:
        """Break the pipe: only a prefix of the segments in flight will arrive."""
        kept = self._source.context.randomness.randint(0, len(self._segments))
        while len(self._segments) > kept:
            self._segments.pop()

    def _arrive(self) -> None:
        if not self._segments:
            return
        source, context = self._source, self._source.context
        target = source.twin
        if source.state is target.state is SideState.CLOSED:
            self._segments.clear()
        elif context.links.is_cut(source.me.host, target.me.host, source.lane):
            context.at(context.now() + context.retransmit_seconds(), self._arrive)
        elif self._is_filtered(self._segments[0]):
            self._repeat_or_give_up()
        elif not target.me.incarnation.alive:
            self._segments.popleft()
            self._arrived_at_the_dead()
        else:
            self._filtered_since = None
            self._take(self._segments.popleft(), target)

    def _is_filtered(self, segment: Segment) -> bool:
        """Whether a firewall or a wrong MTU stops the segment."""
        source, links = self._source, self._source.context.links
        if links.firewall.get(source.client_and_server) in (FirewallRule.DROP, FirewallRule.REJECT):
            return True
        link = links.link(source.me.host, source.twin.me.host)
        return isinstance(segment, DataSegment) and segment.size > link.packet_bytes_max

    def _repeat_or_give_up(self) -> None:
        source, context = self._source, self._source.context
        if self._filtered_since is None:
            self._filtered_since = context.now()
        is_rejected = context.links.firewall.get(source.client_and_server) is FirewallRule.REJECT
        if is_rejected or context.now() - self._filtered_since > context.options.keepalive_seconds:
            source.lose("sent data was not acknowledged")
            source.twin.lose("connection reset by peer")
        else:
            context.later(context.retransmit_seconds(), self._arrive)

    def _take(self, segment: Segment, target: SimConnection) -> None:
        if target.state is SideState.OPEN:
            if isinstance(segment, DataSegment):
                count = len(segment.frames)
                text = f"{self._source!r} {count} frames {segment.size} bytes"
                self._source.context.trace(text)
            target.arrive(segment)

    def _arrived_at_the_dead(self) -> None:
        """Handle a segment for a dead process: a powered machine resets, any other is silent."""
        source, context = self._source, self._source.context
        if source.twin.me.machine.powered:
            link = context.links.link(source.me.host, source.twin.me.host)
            answered_s = link.delay(context.randomness)
            context.later(answered_s, lambda: source.lose("connection reset by peer"))
