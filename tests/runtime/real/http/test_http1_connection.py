"""What a connection of HTTP/1.x keeps between its requests, in simulated time."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from restate_node.runtime.asgi import WHOLE_BODY
from restate_node.runtime.connection_slots import ConnectionSlots
from restate_node.runtime.memory_budget import SMALL_BYTES
from restate_node.runtime.real.http.http1_connection import (
    Http1ConnectionManager,
    Http1ServerConnection,
)
from restate_node.runtime.simulated.loop import SimLoop
from tests.runtime.real.http.http_world import error_answer, request
from tests.worlds import simulated

KEEP_ALIVE_S = 100
HEAD_TIMEOUT_S = 10


class Wire(asyncio.Transport):
    """A connection to an application that needs as many seconds as its path says."""

    def __init__(self) -> None:
        super().__init__({"socket": SimpleNamespace(fileno=lambda: -1)})
        self.closed = asyncio.Event()
        self.served: list[tuple[asyncio.Task[Any] | None, bytes | None]] = []
        self.clients = Http1ConnectionManager(
            self._serve, error_answer, KEEP_ALIVE_S, HEAD_TIMEOUT_S, ConnectionSlots(1)
        )
        self.connection = Http1ServerConnection(self.clients)
        self.connection.connection_made(self)

    async def _serve(self, scope: Any, _: Any, send: Any) -> None:
        self.served.append((asyncio.current_task(), scope.get(WHOLE_BODY)))
        await asyncio.sleep(int(scope["path"][1:]))
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body"})

    def write(self, data: Any) -> None:
        assert data.startswith(b"HTTP/1.1 200")

    def pause_reading(self) -> None: ...
    def resume_reading(self) -> None: ...

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self.closed.is_set()

    def close(self) -> None:
        self.closed.set()
        asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("sent", "closed_s"),
    [
        ([], KEEP_ALIVE_S),
        ([(60, request("/0")), (60, request("/0"))], 120 + KEEP_ALIVE_S),
        ([(0, request("/250"))], 250 + KEEP_ALIVE_S),
        ([(0, request("/0")), (5, b"GET "), (5, b"/0")], 5 + HEAD_TIMEOUT_S),
        ([(0, b"GET "), (5, b"/0 HTTP/1.1\r\nhost: x\r\n\r\n")], 5 + KEEP_ALIVE_S),
    ],
)
@simulated()
async def test_the_deadline_follows_the_requests(
    loop: SimLoop, sent: list[tuple[int, bytes]], closed_s: int
) -> None:
    """Goal: the one timer closes neither early nor late, and the task ends with its connection.
    How: send bytes after pauses, and read the clock at the end.
    """
    began_s, wire = loop.time(), Wire()
    for pause_s, data in sent:
        await asyncio.sleep(pause_s)
        wire.connection.data_received(data)
    await wire.closed.wait()
    assert round(loop.time() - began_s) == closed_s
    await asyncio.sleep(1)
    assert not wire.clients.tasks


@simulated()
async def test_one_task_serves_all_requests(loop: SimLoop) -> None:
    """Goal: requests share a task, which does not delay a stop; only a small, complete body is in
    the scope. How: a small, a large and an incomplete request.
    """
    wire = Wire()
    small, large = request("/0", b"12"), request("/0", b"1" * (SMALL_BYTES + 1))
    for data in (small, large, small[:-1]):
        wire.connection.data_received(data)
        await asyncio.sleep(1)
    [task] = wire.clients.tasks
    assert wire.served == [(task, b"12"), (task, None), (task, None)]
    began_s = loop.time()
    await wire.clients.stop(grace_s=5)
    assert loop.time() - began_s < 1 and task.done()
