"""Freezes nodes at the worst moment: after a node has claimed an epoch and before it announces it,
or before it publishes a snapshot. After the first, the node also reads slowly for a while.

    claims epoch 4 ─▶ frozen ──────────────────▶ back: announces epoch 4 ─▶ reads of epoch 5
                      another node claims epoch 5, and announces it ▲

    uploads a snapshot ─▶ frozen before latest.json ─────▶ back: puts it
                          another node leads, and publishes newer ones ▲

A schedule made in advance hits these milliseconds only once in hundreds of runs. The faults are
legal: a process may stop anywhere, and any of its tasks may be slow. So ordinary runs have outdated
announcements in their logs, and test the fencing by epochs. Downloads of snapshots are rare, too,
so a targeted pause also ends some of them early.

Driven by the run, during the faults. Its random numbers are a stream of their own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final, Protocol

from restate_node.bifrost.reader import LogReader
from restate_node.protocol.gossip.peer import BUSY_FACTOR
from restate_node.protocol.leadership import Leadership
from restate_node.runtime.simulated.hosts import current_incarnation
from restate_node.runtime.simulated.objects import SimBucket, SimObjectStore
from restate_node.runtime.simulated.patching import Original, Patch, around
from restate_node.sim.history.events import FaultEnded, FaultStarted
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.probes.bucket import LATEST
from restate_node.types.options.gossip import GossipOptions

TARGETED_PAUSE_PROBABILITY: Final = 0.25
AMBUSHES_MAX: Final = 3
_GOSSIP: Final = GossipOptions()
DEAD_AFTER_SECONDS: Final = (
    BUSY_FACTOR * _GOSSIP.failure_threshold * _GOSSIP.tick_interval_ms / 1000
)
FROZEN_SECONDS: Final = (DEAD_AFTER_SECONDS + 0.5, DEAD_AFTER_SECONDS + 2.0)
"""How long a node is frozen: enough for the others to elect another leader, although the
connections stay open."""
SLOW_READS_SECONDS: Final = 2.0


class HostControl(Protocol):
    """The operations on hosts that a targeted pause uses."""

    def pause(self, host: str) -> None: ...

    def resume(self, host: str) -> None: ...


class TargetedPause:
    """Freezes a node at a critical moment, while `armed`."""

    def __init__(
        self,
        hosts: HostControl,
        recorder: Recorder,
        rng: Random,
        later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        """Create a disarmed pause.

        `later(seconds, callback)` must run the callback outside all hosts.
        """
        self.armed = False
        self._hosts = hosts
        self._recorder = recorder
        self._rng = rng
        self._later = later
        self._claims_left = self._puts_left = self._downloads_left = AMBUSHES_MAX
        self._slow_until: dict[str, float] = {}

    def patches(self) -> list[Patch]:
        """The patches that detect the critical moments, and that slow the node's reads down."""
        return [
            around(Leadership, "claimed", self._watch_claims),
            around(LogReader, "next", self._slow_reads),
            around(SimObjectStore, "put", self._watch_puts),
            around(SimBucket, "short_at", self._watch_downloads),
        ]

    def is_over(self) -> bool:
        """Whether no node reads slowly any more. Healing the world does not end slow reads."""
        return all(end <= self._recorder.now() for end in self._slow_until.values())

    def _watch_claims(self, inner: Original, leadership: Leadership, epoch: Any) -> Any:
        incarnation = current_incarnation.get()
        if incarnation is not None and self._strikes(self._claims_left):
            self._claims_left -= 1
            self._freeze(incarnation.host)
        return inner(leadership, epoch)

    async def _watch_puts(
        self, inner: Original, objects: SimObjectStore, key: str, content: bytes, condition: Any
    ) -> str:
        incarnation = current_incarnation.get()
        host = incarnation.host if incarnation is not None and key.endswith(LATEST) else None
        if host is not None and self._strikes(self._puts_left):
            self._puts_left -= 1
            self._freeze(host)
        return await inner(objects, key, content, condition)

    def _watch_downloads(self, inner: Original, bucket: SimBucket, size_bytes: int) -> int | None:
        if size_bytes and self._strikes(self._downloads_left):
            self._downloads_left -= 1
            return self._rng.randrange(size_bytes)
        return inner(bucket, size_bytes)

    def _strikes(self, left: int) -> bool:
        return self.armed and left > 0 and self._rng.random() < TARGETED_PAUSE_PROBABILITY

    def _freeze(self, host: str) -> None:
        seconds = self._rng.uniform(*FROZEN_SECONDS)
        now = self._recorder.now()
        self._slow_until[host] = now + seconds + SLOW_READS_SECONDS
        text = f"ambush of {host}, {seconds:.1f}s"
        self._recorder.add(FaultStarted(now, text))
        self._hosts.pause(host)

        def release() -> None:
            self._hosts.resume(host)
            self._recorder.add(FaultEnded(self._recorder.now(), text))

        self._later(seconds, release)

    async def _slow_reads(
        self, inner: Original, reader: LogReader, bytes_max: int
    ) -> Sequence[Any]:
        delivered = await inner(reader, bytes_max)
        incarnation = current_incarnation.get()
        host = incarnation.host if incarnation is not None else ""
        wait = self._slow_until.get(host, 0.0) - self._recorder.now()
        if wait > 0:
            await asyncio.sleep(wait)
        return delivered
