"""A signal is known from its arrival until the stop begins."""

from __future__ import annotations

import signal
import sys

import pytest
import uvicorn
from gunicorn.workers.sync import SyncWorker

from restate_node.client.host import graceful_shutdown
from restate_node.client.host.recycling import RequestLimit
from restate_node.client.host.stop_signals import Interrupts, StopSignals
from tests.embedding.embedded_nodes import output_of

PROGRAM = """
import os, signal
from restate_node.client.host.stop_signals import StopSignals

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.{0}])
for number in (signal.SIGUSR1, signal.{0}):
    os.kill(os.getpid(), number)
    print(StopSignals.is_pending())
"""


@pytest.mark.process
@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT"])
async def test_a_signal_that_the_kernel_still_holds(name: str) -> None:
    """Goal: a main thread without a core fails no job. How: it blocks that signal and another."""
    printed = f"False\n{sys.platform == 'linux'}\n"
    assert await output_of("-c", PROGRAM.format(name)) == (0, printed)


GUNICORN = """
import os, signal, threading
from gunicorn.workers.sync import SyncWorker
from restate_node.client.host.stop_signals import StopSignals

worker = SyncWorker.__new__(SyncWorker)
worker.alive, worker.PIPE, worker.handle_usr1 = True, os.pipe(), lambda *_: None
os.set_blocking(worker.PIPE[1], False)
worker.init_signals()
database, query = os.pipe()

def job():
    os.read(database, 1)
    for number in (signal.SIGUSR1, signal.SIGTERM):
        signal.pthread_kill(threading.get_ident(), number)
        print(StopSignals.is_pending(), StopSignals.has_come())
    with open(database, "rb") as rest:
        rest.read(2**20 - 1)

threading.Thread(target=job).start()
os.write(query, bytes(2**20))
print(worker.alive, len(os.read(worker.PIPE[0], 9)))
"""


@pytest.mark.process
async def test_a_signal_whose_handler_waits_for_a_query() -> None:
    """Goal: under gunicorn, a stop fails no job while the main thread is in C code, and gunicorn
    still reads its signals. How: the main thread blocks in a large write, and a job's thread asks.
    """
    printed = f"False False\n{sys.platform == 'linux'} False\nFalse 2\n"
    assert await output_of("-c", GUNICORN) == (0, printed)


def test_the_note_of_a_server_stays_visible(monkeypatch) -> None:
    """Goal: also once the end of a block has put its own handler of Ctrl-C around the server's.
    How: uvicorn handles SIGTERM while a step runs.
    """
    monkeypatch.setattr(graceful_shutdown, "has_running_steps", lambda: True)
    monkeypatch.setattr(Interrupts, "has_come", False)
    server = uvicorn.Server(uvicorn.Config("unused:app", log_config=None))
    former = signal.signal(signal.SIGINT, server.handle_exit)
    try:
        assert not StopSignals.has_come()
        server.handle_exit(signal.SIGTERM, None)
        with graceful_shutdown.interruptible():
            assert StopSignals.has_come()
    finally:
        signal.signal(signal.SIGINT, former)


def test_an_interactive_session_outlives_a_ctrl_c(monkeypatch) -> None:
    """Goal: a notebook repeats no failed job after an interrupted cell. How: Python's note of an
    uncaught Ctrl-C, in a script and behind a prompt.
    """
    monkeypatch.setattr(Interrupts, "has_come", False)
    monkeypatch.setattr(sys, "last_value", KeyboardInterrupt(), raising=False)
    assert StopSignals.has_come()
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    assert not StopSignals.has_come()


@pytest.mark.parametrize(
    ("limit", "is_signal"),
    [
        (4, True),
        (3, False),
        (RequestLimit(3, is_busy=lambda: True), True),
        (RequestLimit(3, is_busy=lambda: False), False),
    ],
    ids=["below", "reached", "delayed", "reached when idle"],
)
def test_the_request_limit_of_gunicorn_is_no_signal(monkeypatch, limit, is_signal) -> None:
    """Goal: a failing job of a worker's last request runs once. How: ask after the third request,
    and after SIGTERM, which adds nothing to gunicorn's note once the limit is reached.
    """
    monkeypatch.setattr(Interrupts, "has_come", False)
    monkeypatch.setattr(RequestLimit, "is_reached", False)
    monkeypatch.setattr(RequestLimit, "_reached_s", 0.0)
    worker = SyncWorker.__new__(SyncWorker)
    worker.nr, worker.max_requests = 3, limit
    worker.alive = not worker.nr >= worker.max_requests
    former = signal.signal(signal.SIGINT, worker.handle_quit)
    try:
        assert not StopSignals.has_come()
        worker.handle_exit(signal.SIGTERM, None)
        assert StopSignals.has_come() == is_signal
    finally:
        signal.signal(signal.SIGINT, former)
