"""What relays do at their limits."""

from __future__ import annotations

import asyncio
from typing import Any

from restate_node.runtime.link.connection import LinkConnection
from restate_node.types.messages.workers import Ack
from restate_node.worker_pool.claims import ClaimState, SlotRequest
from restate_node.worker_pool.fabric_pipe import WINDOW_BYTES, FabricPipe
from restate_node.worker_pool.local_workers import LocalWorkers
from restate_node.worker_pool.worker import Worker


class SlowFabric:
    def __init__(self) -> None:
        self.sent_bytes, self.checks = 0, list[Any]()

    def notify(self, peer: object, message: Any) -> None:
        self.sent_bytes += len(getattr(message, "data", b""))

    def submit(self, peer: object, check: object, on_reply: Any, timeout_s: float) -> None:
        self.checks.append(on_reply)


async def test_a_pipe_waits_for_its_checks() -> None:
    """Goal: the fabric never has so much that it drops some. How: answer checks by hand."""
    fabric: Any = SlowFabric()
    pipe = FabricPipe(fabric, Any, 1, LinkConnection(lambda *_: None))
    pipe.write(bytes(2 * WINDOW_BYTES + 1))
    for expected in (0, WINDOW_BYTES, 2 * WINDOW_BYTES):
        assert fabric.sent_bytes == expected
        fabric.checks.pop()(Ack())
    assert (fabric.sent_bytes, fabric.checks) == (2 * WINDOW_BYTES + 1, [])
    pipe.abort()
    await asyncio.sleep(0)


def test_a_discovery_between_two_workers() -> None:
    """Goal: the next worker answers it. How: the claim arrives while the node has none."""
    workers, changes = LocalWorkers(lambda: None), list[Any]()
    claim = workers.claim(SlotRequest("connect://shop/v1", None, needs_slot=False), changes.append)
    workers.add(worker := Worker(Any, "connect://shop/v1", frozenset(), 1))
    assert (changes, claim.state, worker.taken) == ([claim], ClaimState.GRANTED, 0)
