"""`ChildProcess` and `Coprocess` of Linux. Each child is a new interpreter that runs one module.

    standard input of a child:      its inheritance, then a `SocketChannel` in both directions
    standard input of a coprocess:  a stream socket, in both directions

The settings travel there, because they contain secrets and other users can read command lines. A
fork would start sooner, but the threads of RocksDB do not survive it.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from structlog.contextvars import bind_contextvars, get_contextvars

from restate_node.installation import why_outdated
from restate_node.runtime.processes import ProcessEnded
from restate_node.runtime.real.http.request_count import RequestCount, create_slots, unnamed_file
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.real.sockets.socket_channel import SocketChannel, TakeClient
from restate_node.runtime.real.threads import finish_in_thread
from restate_node.runtime.waiters import wait_at_most

_INHERITANCE_BYTES_MAX: Final = 1024 * 1024


class RealProcesses:
    """The children of this process."""

    def __init__(
        self,
        module: str,
        settings: object,
        count: int,
        data_plane: DataPlane,
        stop_timeout_s: float = 2.5,
    ) -> None:
        """Prepare for `count` child processes, each of which runs `module` as `__main__`.

        A child gets `settings` from `InheritedState.receive`. A child that is asked to stop is
        killed after `stop_timeout_s`.
        """
        self._stop_timeout_s = stop_timeout_s
        self._module = module
        self.settings = settings
        """The settings that the next child gets."""
        self._data_plane = data_plane
        self._slots = create_slots(1 + count)
        self.requests = RequestCount(self._slots)
        self.numbers_file = unnamed_file()
        """The descriptor for `RealSharedNumbers`, the same in each child."""
        self.channels: dict[int, SocketChannel] = {}
        """The channel to the newest child with each number."""

    def start(self, number: int) -> _RealChild:
        """Start a child, after its predecessor with this number has ended. Numbers go from 1 to
        `count`. Raises OSError.
        """
        log_context = get_contextvars() | {"process": number}
        near, far = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with near, far:
            near.send(pickle.dumps((self.settings, number, self._slots, log_context)))
            process = _interpreter(self._module, far, {}, [self._slots, self.numbers_file])
            channel = self.channels[number] = SocketChannel(socket.socket(fileno=near.detach()))
        child = _RealChild(
            number, process, channel, self._data_plane, self.requests, self._stop_timeout_s
        )
        self._data_plane.add_neighbour(child.address, channel.connect)
        return child


@dataclass(frozen=True, slots=True)
class _RealChild:
    """A `ChildProcess` that runs a further member."""

    number: int
    process: subprocess.Popen[bytes]
    channel: SocketChannel
    data_plane: DataPlane
    requests: RequestCount
    stop_timeout_s: float

    @property
    def address(self) -> str:
        return f"process {self.number}"

    async def run(self) -> str:
        try:
            await self.channel.serve(self.data_plane)
        finally:
            await self._stop()
        code = self.process.returncode
        return f"signal {-code}" if code < 0 else f"exit code {code}"

    def kill(self) -> None:
        self.process.kill()

    async def _stop(self) -> None:
        try:
            self.process.terminate()
            await wait_at_most(self.stop_timeout_s, self.channel.serve(self.data_plane))
        finally:
            self.kill()
            self.channel.close()
            await finish_in_thread(self.process.wait)
            self.requests.forget(self.number)


@dataclass(frozen=True, slots=True)
class InheritedState:
    """The settings and shared resources that a child process inherits from its parent."""

    settings: Any
    number: int
    requests: RequestCount
    channel: SocketChannel

    @classmethod
    def receive(cls) -> InheritedState:
        """Read the inherited state, once, at the start of the child.

        Log lines then have the parent's context.
        """
        end = socket.socket(fileno=os.dup(sys.stdin.fileno()))
        settings, number, slots, log_context = pickle.loads(end.recv(_INHERITANCE_BYTES_MAX))
        bind_contextvars(**log_context)
        return cls(settings, number, RequestCount(slots, number), SocketChannel(end))

    async def serve(self, data_plane: DataPlane, take_client: TakeClient | None = None) -> None:
        """Accept the connections that the parent passes on.

        When the parent ends, this process exits at once, so that its clients turn to other nodes.
        """
        await self.channel.serve(data_plane, take_client)
        os._exit(1)


class RealCoprocess:
    """A `Coprocess` that runs a module, which MUST end its process when its standard input ends."""

    def __init__(self, module: str, variables: Mapping[str, str]) -> None:
        """Run `module` as `__main__`, with these further variables. Raises OSError."""
        near, far = socket.socketpair()
        with near, far:
            self._process = _interpreter(module, far, variables, is_detached=True)
            self._socket = socket.socket(fileno=near.detach())
        self._socket.setblocking(False)

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    async def send(self, data: bytes) -> None:
        try:
            await asyncio.get_running_loop().sock_sendall(self._socket, data)
        except OSError:
            raise _ended() from None

    async def receive(self, count: int) -> bytes:
        loop, parts = asyncio.get_running_loop(), list[bytes]()
        while count:
            try:
                parts.append(await loop.sock_recv(self._socket, count))
            except OSError:
                raise _ended() from None
            if not parts[-1]:
                raise _ended()
            count -= len(parts[-1])
        return b"".join(parts)

    async def close(self) -> None:
        self._process.kill()
        with self._socket:
            await finish_in_thread(self._process.wait)


def _ended() -> ProcessEnded:
    """Build the error for a coprocess that has ended, naming an upgrade as the cause if any.

    A coprocess runs the installed release, which may not understand the messages of the release
    that this process runs.
    """
    return ProcessEnded(reason) if (reason := why_outdated()) else ProcessEnded()


def _interpreter(
    module: str,
    standard_input: socket.socket,
    variables: Mapping[str, str],
    files: Sequence[int] = (),
    *,
    is_detached: bool = False,
) -> subprocess.Popen[bytes]:
    """Start a Python process that runs `module`, with the `sys.path` of this process.

    Ctrl-C does not reach a detached child. The child starts with SIGHUP blocked: that signal is
    meant for the first member, and would end a child that has no handler for it yet.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
    try:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", module],
            stdin=standard_input.fileno(),
            pass_fds=files,
            env={**os.environ, **variables, "PYTHONPATH": os.pathsep.join(sys.path)},
            start_new_session=is_detached,
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
