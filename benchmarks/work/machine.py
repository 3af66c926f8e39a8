"""Two event loops in one thread and in virtual time: the node's, and that of callers and services.

Sockets and stores are real. But time passes only with the node's instructions and turns, so a busy
node has long turns and large batches, as a real one has. The simulator's loop would not do: work
takes no time there, and its ports leave out HTTP and RocksDB.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import time
from collections.abc import Callable, Coroutine
from math import inf
from random import Random
from typing import Any, Final, TypeVar

from benchmarks.work.counter import WorkCounter
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.loop import LoopWatchdog
from restate_node.runtime.real.rocksdb.group_commit import GroupCommit
from restate_node.runtime.simulated.patching import Patch, replaced

INSTRUCTION_S: Final = 25e-9
"""With the share of C code, system calls and cache misses that an instruction has on average."""
TURN_S: Final = 10e-6
SYNC_S: Final = 300e-6
PEERS_S: Final = 250e-6
PEERS_SOCKETS_MAX: Final = 4
"""Callers and services need `PEERS_S` to answer on so many sockets."""
UNIX_MS: Final = 1_800_000_000_000
PATIENCE_S: Final = 120.0

Result = TypeVar("Result")


class _Selector(selectors.DefaultSelector):
    """Never waits, and notes how long its loop would have waited."""

    sockets_max: int | None = None
    idle_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(0)[: self.sockets_max]
        self.idle_s = 0.0 if ready else inf if timeout is None else timeout
        asyncio.get_running_loop().stop()
        return ready

    @property
    def has_input(self) -> bool:
        return bool(super().select(0))


class _Loop(asyncio.SelectorEventLoop):
    """`run_forever` runs one turn."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.selector = _Selector()
        self._now_s = now_s
        super().__init__(self.selector)

    def time(self) -> float:
        return self._now_s()

    def add_signal_handler(self, sig: Any, callback: Any, *args: Any) -> None:
        """Signals keep their usual effect: the node would outlast its benchmark."""

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:
        """A thread would bring back real time."""
        done = self.create_future()
        try:
            done.set_result(func(*args))
        except Exception as error:
            done.set_exception(error)
        return done


class Machine:
    """It needs its `patches`."""

    def __init__(self, counter: WorkCounter, *, has_link: bool) -> None:
        self._has_link = has_link
        self._counter = counter
        self._passed_s = 0.0
        self.node = _Loop(self.now_s)
        self.peers = _Loop(self.now_s)

    def now_s(self) -> float:
        return self._passed_s + self._counter.instructions * INSTRUCTION_S

    def patches(self) -> list[Patch]:
        """Replace real time, chance and the threads of a node."""
        return [
            replaced(RealClock, "monotonic", staticmethod(self.now_s)),
            replaced(RealClock, "unix_ms", lambda _: UNIX_MS + int(self.now_s() * 1000)),
            replaced(time, "thread_time", lambda: self._counter.instructions * INSTRUCTION_S),
            replaced(os, "urandom", Random(1).randbytes),
            replaced(GroupCommit, "join_round", lambda _: self._sync()),
            replaced(RealDisk, "probe", lambda _: self._sync()),
            replaced(LoopWatchdog, "start", lambda _: None),
        ]

    def run(self, activity: Coroutine[Any, Any, Result]) -> Result:
        """Run both loops until this activity of the peers has ended. Raises TimeoutError."""
        task = self.peers.create_task(asyncio.wait_for(activity, PATIENCE_S))
        peers_at_s, is_input_due = self.now_s(), False
        while not task.done():
            if self.now_s() >= peers_at_s:
                self._run_peers()
                peers_at_s, is_input_due = self.now_s() + self.peers.selector.idle_s, False
            self.node.run_forever()
            if not is_input_due and self.peers.selector.has_input:
                peers_at_s, is_input_due = min(peers_at_s, self.now_s() + PEERS_S), True
            idle_s = 0.0 if task.done() else self.node.selector.idle_s
            self._passed_s += max(TURN_S, min(idle_s, peers_at_s - self.now_s()))
        return task.result()

    def _run_peers(self) -> None:
        selector = self.peers.selector
        with self._counter.outside_node(counts_instructions=self._has_link):
            selector.sockets_max = PEERS_SOCKETS_MAX
            self.peers.run_forever()
            selector.sockets_max = 0
            while not selector.idle_s:
                self.peers.run_forever()

    def _sync(self) -> asyncio.Future[None]:
        synced = self.node.create_future()
        self.node.call_later(SYNC_S, lambda: synced.done() or synced.set_result(None))
        return synced
