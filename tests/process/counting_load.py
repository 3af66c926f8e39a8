"""A service that counts, and clients that call it all the time through any node.

Each client has an object of its own and calls `add` again and again, each time with a new
idempotency key. When a call gets no answer, the client repeats it with the same key at the next
node. So the object's count must equal the number of calls: less is a lost call, more is a
duplicated one.
"""

from __future__ import annotations

import asyncio
import json
import threading
import urllib.error
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Final

import restate

from tests.process.node_processes import NodeProcess, eventually, http
from tests.process.sdk_services import serve_here

CALL_WITHIN_S: Final = 30.0
RETRY_PAUSE_S: Final = 0.05
COUNTED_WITHIN_S: Final = 60.0
STEP_S: Final = 0.02

tally = restate.VirtualObject("Tally")
steps_begun: list[str] = []
"""The invocation of each step that has begun."""


async def _step(invocation: str, amount: int) -> int:
    steps_begun.append(invocation)
    await asyncio.sleep(STEP_S)
    return amount


@tally.handler()
async def add(ctx: restate.ObjectContext, amount: int) -> int:
    """Read, a step, a timer, write: a node may change between any two of them."""
    count = await ctx.get("count") or 0
    more = await ctx.run_typed("more", _step, invocation=ctx.request().id, amount=amount)
    await ctx.sleep(timedelta(milliseconds=20))
    ctx.set("count", count + more)
    return count + more


@tally.handler(kind="shared")
async def total(ctx: restate.ObjectSharedContext) -> int:
    """Return the current count."""
    return await ctx.get("count") or 0


@dataclass(slots=True)
class CountingLoad:
    """Clients in threads, from `start` to `stop`."""

    nodes: Sequence[NodeProcess]
    clients: int
    called: dict[str, int] = field(default_factory=dict)
    _ended: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)

    def start(self) -> None:
        """Register the service and call it."""
        body = json.dumps({"uri": serve_here(tally)}).encode()
        eventually(
            lambda: http(f"{self.nodes[0].admin}/deployments", body)[0] in (200, 201),
            COUNTED_WITHIN_S,
            "the service is registered",
            self.nodes,
        )
        for number in range(self.clients):
            name = f"client-{number}"
            self.called[name] = 0
            thread = threading.Thread(
                target=self._call, args=(name, number % len(self.nodes)), daemon=True
            )
            self._threads.append(thread)
            thread.start()

    def wait_for_calls(self, more: int) -> None:
        """Wait until the clients together have made `more` further calls."""
        aim = sum(self.called.values()) + more
        eventually(
            lambda: sum(self.called.values()) >= aim,
            COUNTED_WITHIN_S,
            f"{more} more calls",
            self.nodes,
        )

    def stop_soon(self) -> None:
        """Begin no further calls."""
        self._ended.set()

    def stop(self) -> None:
        """Let each client finish its call."""
        self.stop_soon()
        for thread in self._threads:
            thread.join(CALL_WITHIN_S * len(self.nodes))
            assert not thread.is_alive(), "a call got no answer"

    def counted(self) -> dict[str, int]:
        """The count that each object reports."""
        return {name: self._total(name) for name in self.called}

    def _total(self, name: str) -> int:
        url = f"{self.nodes[0].ingress}/Tally/{name}/total"
        with urllib.request.urlopen(url, timeout=CALL_WITHIN_S) as answer:
            return int(answer.read())

    def _call(self, name: str, node: int) -> None:
        while not self._ended.is_set():
            key = f"{name}-{self.called[name]}"
            while post(f"{self.nodes[node].ingress}/Tally/{name}/add", 1, key) is None:
                node = (node + 1) % len(self.nodes)
                threading.Event().wait(RETRY_PAUSE_S)
            self.called[name] += 1
            node = (node + 1) % len(self.nodes)


def post(url: str, amount: int, idempotency_key: str) -> bytes | None:
    """The answer to a call; None when there is no good one in time."""
    headers = {"content-type": "application/json", "idempotency-key": idempotency_key}
    request = urllib.request.Request(url, json.dumps(amount).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=CALL_WITHIN_S) as answer:
            return bytes(answer.read())
    except (OSError, urllib.error.URLError):
        return None
