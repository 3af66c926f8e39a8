"""The two kinds of service that `restate-node dev` runs: a Python application, and a command."""

from __future__ import annotations

import asyncio
import shutil
import sys
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from typing import Final

from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress
from restate_node.tools.dev.console import DevError
from restate_node.tools.dev.node_setup import is_free
from restate_node.tools.dev.process_group import Program

GRACE_S: Final = 2.0
POLL_S: Final = 0.05
PYTHON_SUFFIXES: Final = (".py",)
SOURCE_SUFFIXES: Final = (
    *PYTHON_SUFFIXES,
    *(".ts", ".mts", ".cts", ".tsx", ".js", ".mjs", ".cjs", ".jsx"),
    *(".go", ".rs", ".java", ".kt", ".rb", ".cs"),
)
_VARIABLES: Final = {"PYTHONUNBUFFERED": "1"}
_PROBE: Final = b"GET /health HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"


@dataclass(frozen=True, slots=True)
class Service:
    """The user's service: the program to restart after each save, and its address."""

    program: Program
    address: ListenAddress
    suffixes: tuple[str, ...]
    """The suffixes of the service's source files."""
    logs_checks: bool = False
    """Whether its SDK logs the replays of a check. `serving` filters them."""

    @property
    def uri(self) -> str:
        return f"http://{self.address}/"

    async def wait_until_it_answers(self) -> None:
        """Wait until the service answers.

        Any answer counts, also that of a server which speaks only HTTP/2.
        """
        while True:
            with suppress(OSError):
                reader, writer = await asyncio.open_connection(self.address.host, self.address.port)
                try:
                    writer.write(_PROBE)
                    with suppress(ConnectionResetError):
                        await reader.read(1)
                    return
                finally:
                    writer.close()
            await asyncio.sleep(POLL_S)


@contextmanager
def python_service(target: str, address: ListenAddress) -> Generator[Service]:
    """The service for a Python application.

    Its port stays open between two processes. So calls wait while the code is broken, and use up no
    attempts. Raises DevError.
    """
    if find_spec("restate") is None:
        raise DevError(f"{sys.executable} lacks the SDK for Python: pip install restate-sdk")
    try:
        (listening,) = address.bind()
    except BindError as error:
        raise DevError(f"{error}; pass another --port") from None
    with listening:
        listening.listen()
        descriptor = listening.fileno()
        command = (
            sys.executable,
            "-P",
            "-m",
            "restate_node.tools.dev.serving",
            target,
            str(descriptor),
        )
        yield Service(
            Program(command, _VARIABLES, GRACE_S, (descriptor,)),
            ListenAddress(address.host, listening.getsockname()[1]),
            PYTHON_SUFFIXES,
        )


def command_service(command: Sequence[str], address: ListenAddress) -> Service:
    """The service for a command, whose SDK reads the port from the variable PORT.

    Raises DevError.
    """
    if shutil.which(command[0]) is None:
        raise DevError(f"there is no program {command[0]!r}: install it, or write its path")
    if not is_free(address.host, address.port):
        raise DevError(f"port {address.port} is in use: stop its program, or pass another --port")
    variables = _VARIABLES | {"PORT": str(address.port)}
    return Service(Program(command, variables, GRACE_S), address, SOURCE_SUFFIXES, logs_checks=True)
