"""The parts of an event loop that need a real machine. A simulated loop refuses them.

The error says what to do, because it is usually a test of a user's handler that raises it.
"""

from __future__ import annotations

import asyncio
from typing import Any, NoReturn


class NotInSimulation(RuntimeError):
    """The simulation has no real machine for the requested operation."""

    def __init__(self, what: str, method: str | None = None) -> None:
        called = "" if method is None else f" (loop.{method})"
        super().__init__(
            f"there are no {what} in simulated time: replace what needs them{called}, "
            "or run in real time, on an ordinary event loop"
        )


def _refused(what: str) -> Any:
    """Create a loop method that raises NotInSimulation at once, even in place of a coroutine."""

    class UnsupportedMethod:
        def __set_name__(self, _: type, name: str) -> None:
            self._name = name

        def __call__(self, *arguments: object, **named: object) -> NoReturn:
            raise NotInSimulation(what, self._name)

    return UnsupportedMethod()


class NoIoLoop(asyncio.AbstractEventLoop):
    """A base for loops: no sockets, pipes or subprocesses."""

    getaddrinfo = _refused("sockets")
    getnameinfo = _refused("sockets")
    create_connection = _refused("sockets")
    create_server = _refused("sockets")
    create_unix_connection = _refused("sockets")
    create_unix_server = _refused("sockets")
    create_datagram_endpoint = _refused("sockets")
    connect_accepted_socket = _refused("sockets")
    start_tls = _refused("sockets")
    sendfile = _refused("sockets")
    sock_accept = _refused("sockets")
    sock_connect = _refused("sockets")
    sock_recv = _refused("sockets")
    sock_recv_into = _refused("sockets")
    sock_recvfrom = _refused("sockets")
    sock_recvfrom_into = _refused("sockets")
    sock_sendall = _refused("sockets")
    sock_sendto = _refused("sockets")
    sock_sendfile = _refused("sockets")
    add_reader = _refused("sockets")
    remove_reader = _refused("sockets")
    add_writer = _refused("sockets")
    remove_writer = _refused("sockets")
    connect_read_pipe = _refused("pipes")
    connect_write_pipe = _refused("pipes")
    subprocess_exec = _refused("subprocesses")
    subprocess_shell = _refused("subprocesses")
    set_task_factory = _refused("task factories")

    def add_signal_handler(self, *arguments: Any, **named: Any) -> None:
        """Ignored: no signal arrives."""

    def remove_signal_handler(self, sig: int) -> bool:
        return False

    def get_task_factory(self) -> None:
        """Return no task factory: the order of a run depends on the loop's own tasks."""

    def set_default_executor(self, executor: object) -> None:
        """Ignored: jobs run on the loop."""

    def get_debug(self) -> bool:
        return False

    def set_debug(self, enabled: bool) -> None:
        """Ignored: the checks of that mode measure real time."""
