"""The program that serves an application of the SDK for Python, for `restate-node dev`.

    python -m restate_node.tools.dev.serving MODULE:NAME SOCKET

It uses the HTTP/2 server of the node, so users install nothing but the SDK. `services` passes it
the descriptor of a listening socket.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
import sys
import traceback
from contextlib import suppress

from restate_node.client.sdk import python_sdk, step_function
from restate_node.client.sdk.handler_checks import why_never_succeeds
from restate_node.runtime.asgi import AsgiApplication, Headers
from restate_node.runtime.fatal_signals import enable_faulthandler
from restate_node.runtime.real.host import applications
from restate_node.runtime.real.http.server import HttpServer, HttpServerOptions
from restate_node.runtime.terminal import print_any_text
from restate_node.tools.dev.console import say
from restate_node.tools.dev.tracebacks import TracebackDeduplicator


def load(target: str) -> AsgiApplication:
    """Import the application, or exit with the reason."""
    try:
        return applications.load_application(applications.parse_target(target))
    except applications.AppImportError as error:
        sys.exit(str(error))
    except Exception as error:
        frames, ours = error.__traceback__, (__file__, applications.__file__, "<frozen ")
        while frames is not None and frames.tb_frame.f_code.co_filename.startswith(ours):
            frames = frames.tb_next
        traceback.print_exception(error.with_traceback(frames))
        sys.exit(1)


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
    tracebacks = TracebackDeduplicator()
    step_function.on_last_attempt.append(
        lambda error: say(*tracebacks.lines("".join(traceback.format_exception(error))))
    )
    application = load(target)
    if (reason := why_never_succeeds(application)) is not None:
        sys.exit(reason)
    if (warning := python_sdk.prepare()) is not None:
        print(warning, file=sys.stderr)
    asyncio.run(serve(application, listening))


if __name__ == "__main__":
    enable_faulthandler()
    main(*sys.argv[1:])
