"""What all clients of a run share: the phase of the run, and the pauses.

A client is a coroutine in a node process. It acts like a user and records what it sees. It is
killed together with the node without notice, and needs no clean-up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from restate_node.sim.load import WorkloadSpec
from restate_node.sim.workloads.call_tracker import CallTracker
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.batches import BatchAction
from restate_node.types.ids import LogId

LOG: Final = LogId(900)
"""A log that only the clients use."""


@dataclass(slots=True)
class WorkloadContext:
    """The phase of the run. The runner changes it, and the clients read it."""

    writing: bool = True
    load: WorkloadSpec | None = None
    tracker: CallTracker = field(default_factory=CallTracker)
    trips: list[tuple[str, BatchAction]] = field(default_factory=list[tuple[str, BatchAction]])
    """The chains of calls in `batch_operations`, each with the action for it."""
    fan_outs: int = 0
    """How many fan-outs clients have begun."""
    papers: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])
    """The id and the kind of each run in `retries`."""


Client = Callable[[NodeIncarnation, WorkloadContext], Coroutine[Any, Any, None]]
"""One kind of client. Each process of each node gets one."""


async def pause(rng: Random, seconds: float) -> None:
    """Sleep for a random time around `seconds`."""
    await asyncio.sleep(rng.uniform(0.2, 1.8) * seconds)
