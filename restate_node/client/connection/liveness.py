"""Lets a node tell whether this process is alive, even when its link cannot show that.

For a cluster, a `watchdog` does that. An embedded node is on the same machine, and tests a lock.

If a step kills the watchdog, and then holds the GIL until the lease expires, the step can run
twice.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import subprocess
from collections.abc import Callable, Coroutine, Generator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from restate_node.client.connection import watchdog
from restate_node.client.connection.data_directory import prepare_home
from restate_node.client.connection.dialer import Dialer
from restate_node.client.errors import EmbeddingError, TransientConnectError
from restate_node.client.host.helper_processes import isolated, library_path, start_helper
from restate_node.client.host.log_forwarding import logger
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import StreamBroken
from restate_node.runtime.real.host.process_locks import holding_lock
from restate_node.types.workers.link import EXITED, HEARTBEAT

ANSWER_S_MAX: Final = 2.0


@contextmanager
def with_lock(directory: Path, process: str) -> Generator[None]:
    """Hold a file lock within the block, by which the embedded node sees that the process lives."""
    with ExitStack() as block:
        with suppress(OSError):  # The join reports it.
            block.enter_context(holding_lock(prepare_home(directory), process))
        yield


@contextmanager
def with_watchdog(new_dialer: Callable[[], Dialer], process: str) -> Generator[None]:
    """Run a watchdog within the block. It follows the running loop."""
    with ExitStack() as block:
        try:
            _start_watchdog(pickle.dumps(partial(_speak_for, new_dialer, process)), block)
        except (OSError, EmbeddingError) as error:
            logger.warning(
                "no watchdog runs, so a step that holds the GIL may be repeated: %s", error
            )
        yield


def _start_watchdog(settings: bytes, block: ExitStack) -> None:
    """Start the watchdog. Its settings go through the pipe, since they contain the token."""
    loop, parent = asyncio.get_running_loop(), os.getpid()
    reader, writer = os.pipe()
    block.callback(os.close, reader)  # It stays open here, so no write causes SIGPIPE.
    block.callback(os.close, writer)
    path = library_path().split(os.pathsep)
    command = [*isolated(watchdog.__file__), str(parent), str(len(settings)), *path]
    nothing = subprocess.DEVNULL
    child = start_helper(command, stdin=reader, stdout=nothing, stderr=nothing)
    os.write(writer, settings)
    os.set_blocking(writer, False)

    def beat() -> None:
        nonlocal timer
        timer = loop.call_later(watchdog.BEAT_S, beat)
        with suppress(OSError):
            os.write(writer, b".")

    def stop() -> None:
        timer.cancel()
        if os.getpid() == parent:
            child.kill()
            child.wait()

    timer = loop.call_later(watchdog.BEAT_S, beat)
    block.callback(stop)


def _speak_for(new_dialer: Callable[[], Dialer], process: str, parent: int) -> None:
    """Renew the worker's leases while its loop is blocked, and report when it has exited.

    This runs in the watchdog process, from when it is first needed until the worker ends.
    """
    with asyncio.Runner() as runner:
        messenger = _WatchdogCallbacks(new_dialer, process)
        while (has_beat := watchdog.has_beat(parent, 0)) is not None:
            if has_beat:
                runner.run(messenger.disconnect())
                while watchdog.has_beat(parent, watchdog.SILENT_S):
                    pass
                continue
            if not _is_stopped(parent):
                runner.run(messenger.send(HEARTBEAT))
            runner.run(asyncio.sleep(watchdog.BEAT_S))
        runner.run(messenger.send(EXITED))


class _WatchdogCallbacks:
    """Sends the messages of the watchdog, the child process that renews or ends a worker's leases.

    It connects to a node when needed, and implements `DialerCallbacks` for that connection.
    """

    def __init__(self, new_dialer: Callable[[], Dialer], process: str) -> None:
        self._dialer = new_dialer()
        self._process = process.encode()
        self._link: LinkConnection | None = None

    async def send(self, path: str) -> None:
        try:
            if self._link is None or not self._link.is_open:
                self._link, _ = await self._dialer.join(self)
            async with asyncio.timeout(ANSWER_S_MAX):
                await ask(self._link, "POST", path, (), self._process)
        except (TransientConnectError, EmbeddingError, StreamBroken, TimeoutError):
            await self.disconnect()

    async def disconnect(self) -> None:
        if self._link is not None:
            self._link.close()

    def new_link(self) -> LinkConnection:
        """Create a link that closes at any request.

        A node's only request is to move to another node.
        """
        return LinkConnection(lambda link, _: link.close())

    def spawn(self, activity: Coroutine[Any, Any, None]) -> None:
        activity.close()


def _is_stopped(process: int) -> bool:
    """Whether SIGSTOP has frozen the process. It then runs no step, so its leases may expire."""
    try:
        return Path(f"/proc/{process}/stat").read_bytes().rpartition(b") ")[2].startswith(b"T")
    except OSError:
        return False
