"""The program that serves an application of the SDK for Python, for `restate-node dev`.

    python -m restate_node.dev.serving MODULE:NAME SOCKET

It uses the HTTP/2 server of the node, so users install nothing but the SDK. `services` passes it
the descriptor of a listening socket.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import sys
import traceback
from contextlib import suppress

from restate_node.runtime import python_sdk
from restate_node.runtime.asgi import AsgiApplication, Headers
from restate_node.runtime.real.http.server import HttpServer, HttpServerOptions
from restate_node.runtime.terminal import print_any_text


def load(target: str) -> AsgiApplication:
    """Import the application from the working directory, or exit with the reason."""
    module, _, name = target.partition(":")
    sys.path.insert(0, os.getcwd())
    try:
        __import__(module)  # Unlike `import_module`, it hides its own frames in a traceback.
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            sys.exit(f"there is no module {module!r} in {os.getcwd()}: start in its directory")
        assert error.__traceback__ is not None
        traceback.print_exception(error.with_traceback(error.__traceback__.tb_next))
        sys.exit(1)
    application: AsgiApplication | None = getattr(sys.modules[module], name, None)
    if not callable(application):
        sys.exit(f"{target} is no application: write `{name} = restate.app([...])` in {module}")
    return application


async def serve(application: AsgiApplication, listening: socket.socket) -> None:
    """Serve until SIGTERM."""
    loop = asyncio.get_running_loop()
    options = HttpServerOptions(ping_interval_ms=None)
    server = HttpServer("service", application, _error_answer, None, options=options)

    def accept() -> None:
        with suppress(BlockingIOError, ConnectionAbortedError):
            server.take(listening.accept()[0], b"")

    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(server.run())
        await server.started.wait()

        def stop() -> None:
            loop.remove_reader(listening)  # Later connections wait for the next process.
            running.cancel()

        loop.add_reader(listening, accept)
        loop.add_signal_handler(signal.SIGTERM, stop)


def _error_answer(_: int, text: str) -> tuple[Headers, bytes]:
    return [(b"content-type", b"text/plain")], text.encode()


def main(target: str, descriptor: str) -> None:
    """Load the application, and serve it."""
    print_any_text()
    listening = socket.socket(fileno=int(descriptor))
    listening.setblocking(False)
    listening.set_inheritable(False)
    for name in python_sdk.LOGGERS:  # `call_feed` prints each kind of failure once.
        logging.getLogger(name).addFilter(lambda record: not record.exc_info)
    application = load(target)
    if (warning := python_sdk.prepare()) is not None:
        print(warning, file=sys.stderr)
    asyncio.run(serve(application, listening))


if __name__ == "__main__":
    main(*sys.argv[1:])
