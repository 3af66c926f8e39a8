"""Detects that a linked worker's event loop is blocked, and takes back its unstarted attempts.

    a request is unanswered for a tick      the worker is stalled, until it answers a probe
    … for two, and its pings still arrive   its unanswered attempts go to other workers

A worker with attempts gets a probe at each tick. Its pings come from a thread, in order with its
answers, so they show that the network holds back no answer. Without them the attempts stay.

`client.steps.stale_attempts` ensures that the worker does not begin an attempt that was taken
back.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream
from restate_node.types.workers.link import BUSY, LEFT, PROBE, TAKE_BACK_S
from restate_node.worker_pool.worker import Worker


class StallDetector:
    """Detects that the worker on one link has blocked its loop."""

    def __init__(self, link: LinkConnection, offer: Callable[[Worker], None]) -> None:
        """Start with no stall. `offer` is called with the worker when a stall ends."""
        self._link = link
        self._offer = offer
        self._probe: LinkStream | None = None
        self._unanswered: list[LinkStream] = []
        self._unanswered_s = 0
        """For how long the oldest unanswered request has been the oldest."""

    def tick(self, worker: Worker, *, is_heard: bool) -> None:
        """Check whether the worker has stalled. Call it once a second.

        `is_heard` says whether anything has arrived on the link since the last check.
        """
        if self._probe is None and (worker.exchanges or self._link.asked):
            self._probe = self._link.open("GET", PROBE)
            self._probe.on_end = partial(self._probed, worker)
            self._probe.finish()
        if not self._unanswered or self._unanswered[0] is not self._oldest_unanswered():
            self._count_anew()
            return
        self._unanswered_s += 1
        worker.is_stalled = True
        if self._unanswered_s >= TAKE_BACK_S and is_heard:
            self._take_back()
            self._count_anew()

    def _oldest_unanswered(self) -> LinkStream | None:
        return next((one for one in self._link.asked.values() if not one.is_answered), None)

    def _count_anew(self) -> None:
        self._unanswered = [one for one in self._link.asked.values() if not one.is_answered]
        self._unanswered_s = 0

    def _take_back(self) -> None:
        for stream in self._unanswered:
            if not (stream.is_answered or stream.is_over or stream is self._probe):
                stream.abort(LEFT if stream.ends_by_itself else BUSY)  # It leaves no lease.
                stream.is_aborted = False  # For its attempt, the worker has left.

    def _probed(self, worker: Worker) -> None:
        self._probe = None
        if worker.is_stalled and self._link.is_open:
            worker.is_stalled = False
            self._offer(worker)
