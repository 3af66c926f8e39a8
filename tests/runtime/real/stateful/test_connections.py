"""The four HTTP connection classes against h11 and h2, in random sequences of events."""

from __future__ import annotations

import gc
import inspect
import textwrap
from collections.abc import Iterator

import pytest

from restate_node.runtime.real.http.http1_connection import Http1ServerConnection
from restate_node.runtime.real.http.http2_connection import Http2ServerConnection
from restate_node.runtime.real.services.http1 import Http1Connection
from restate_node.runtime.real.services.http2 import Http2Connection, Http2Stream
from restate_node.runtime.real.services.pool import ServicePool
from tests.runtime.real.stateful.client_machines import Http1Client, Http2Client
from tests.runtime.real.stateful.machine import explore
from tests.runtime.real.stateful.server_machines import Http1Server, Http2Server

SEED = 1
SEQUENCES = {Http1Client: 500, Http2Client: 500, Http1Server: 250, Http2Server: 150}
MUTANTS = [
    (Http1Client, Http1Connection._free_socket, "self._transport.resume_reading()", "pass"),
    (Http1Client, Http1Connection.resume_writing, "self.flush_soon()", "pass"),
    (Http1Client, Http1Connection.data_received, "self._stream is stream", "self._transport"),
    (Http1Client, Http1Connection.on_message_complete, "self.cancel(stream)", "pass"),
    (Http2Client, Http2Connection._data, "+= count", "+= count * (event.stream in self._streams)"),
    (Http2Client, Http2Connection.resume_writing, "self._flush_soon()", "pass"),
    (Http2Client, Http2Connection._end, "self._reset(stream, ErrorCode.CANCEL)", "pass"),
    (Http2Client, Http2Stream.release, "self.window.close()", "pass"),
    (Http2Client, ServicePool._open_connection, "self._wake_next()", "pass"),
    (Http1Server, Http1ServerConnection._answered, "self.may_receive()", "pass"),
    (Http1Server, Http1ServerConnection.connection_lost, "self.resume_writing()", "pass"),
    (Http2Server, Http2ServerConnection.resume_writing, "self._is_writable = True", "pass"),
    (Http2Server, Http2ServerConnection._serve, "exchange.close_window()", "pass"),
]


@pytest.fixture(autouse=True)
def frozen_heap() -> Iterator[None]:
    """Each sequence ends with a full collection, which would visit all objects of pytest."""
    gc.freeze()
    yield
    gc.unfreeze()


@pytest.mark.slow
@pytest.mark.parametrize("machine", SEQUENCES)
def test_no_call_harms_another(machine) -> None:
    """Goal: whatever has happened, each call ends with its own bytes, a further one succeeds, and
    credit, slots and buffers add up. How: calls of critical sizes, with parties that wait, answer
    early, cancel or hang up, while bytes move in pieces.
    """
    explore(machine, SEED, SEQUENCES[machine])


@pytest.mark.slow
@pytest.mark.parametrize("machine", SEQUENCES)
@pytest.mark.parametrize("seed", range(2, 6))
def test_further_seeds(machine, seed: int) -> None:
    """Goal and method are the same."""
    explore(machine, seed, 2 * SEQUENCES[machine])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "method", "old", "new"), MUTANTS, ids=[one[1].__qualname__ for one in MUTANTS]
)
def test_mutants_are_caught(monkeypatch, machine, method, old: str, new: str) -> None:
    """Goal: the sequences of each CI run find a bug. How: change one line of a method."""
    source, mutated = textwrap.dedent(inspect.getsource(method)), {}
    assert old in source
    exec(source.replace(old, new, 1), method.__globals__, mutated)
    monkeypatch.setattr(method, "__code__", mutated[method.__name__].__code__)
    with pytest.raises(AssertionError):
        explore(machine, SEED, SEQUENCES[machine], shrinks=False)
