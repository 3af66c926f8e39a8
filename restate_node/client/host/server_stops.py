"""Makes a web server wait for running steps before it ends the application.

    signal ─▶ the last request ─▶ running steps end ─▶ the lifespan ends, or the program

Until then, the application has closed nothing that a job uses, so a job's error is its own. Only
uWSGI has a hook at that point. For the others, this module wraps the method before or after it.
A link that is opened outside of these servers ends with its block or its program.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import sys
import traceback
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from typing import Any, Final
from weakref import WeakKeyDictionary

from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.host.graceful_shutdown import interruptible, own_links
from restate_node.client.host.request_waits import WebServer
from restate_node.client.host.web_servers import is_uwsgi_master

_WSGI_WORKERS: Final = ("sync", "gthread", "ggevent")
"""The modules of gunicorn whose workers run no lifespan."""


class _Stop:
    """The stop of one server, and the links that were opened under it."""

    def __init__(self) -> None:
        self.links: dict[ReconnectingClient, bool] = {}
        """Each link, and whether it has a block."""

    @contextmanager
    def running(self) -> Generator[None]:
        """After this block, the server waits for no step any more."""
        try:
            yield
        finally:
            for link in self.links:
                link.will_server_wait = False

    def begin(self, *, only_blocks: bool = False) -> list[concurrent.futures.Future[None]]:
        return [
            asyncio.run_coroutine_threadsafe(link.leave_for_server(), link.loop)
            for link in own_links()
            if link in self.links and (self.links[link] or not only_blocks)
        ]

    async def wait(self, *, only_blocks: bool = False) -> None:
        with self.running(), interruptible():
            leaves = map(asyncio.wrap_future, self.begin(only_blocks=only_blocks))
            await asyncio.gather(*leaves, return_exceptions=True)  # The lifespan must still end.


_stops: Final = WeakKeyDictionary[object, _Stop]()


def join_stop(link: ReconnectingClient, servers: Mapping[str, Any], *, has_block: bool) -> None:
    """Let the server that runs the caller wait for the link's steps, if it can."""
    server, wrap = _server_of(servers)
    if server is None or not link.process:
        return
    if server not in _stops:
        wrap(server, _stops.setdefault(server, _Stop()))
    stop = _stops[server]
    stop.links = {one: stop.links[one] for one in own_links() if one in stop.links}
    stop.links[link], link.will_server_wait = has_block, True


def _server_of(servers: Mapping[str, Any]) -> tuple[Any, Any]:
    """The object to wrap, or None, and the function that wraps it."""
    if hasattr(uvicorn := servers.get("uvicorn"), "shutdown"):
        return uvicorn, _wrap_uvicorn
    worker = servers.get("gunicorn")
    if type(worker).__module__.removeprefix("gunicorn.workers.") in _WSGI_WORKERS:
        return (None if getattr(worker, "booted", True) else worker), _wrap_gunicorn
    if hasattr(uwsgi := sys.modules.get("uwsgi"), "worker_id") and not is_uwsgi_master():
        return uwsgi, _wrap_uwsgi
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_globals.get("__name__") == "hypercorn.asyncio.lifespan":
            lifespan = frame.f_locals.get("self")
            return (lifespan if hasattr(lifespan, "wait_for_shutdown") else None), _wrap_hypercorn
    return None, None


def _wrap_uvicorn(server: Any, stop: _Stop) -> None:
    shutdown = server.shutdown

    async def shutdown_in_order(*args: Any, **kwargs: Any) -> None:
        end_lifespan = server.lifespan.shutdown  # At an import, there is no lifespan yet.

        async def end_steps_first() -> None:
            # A program that stops its server by itself may go on, and needs what it has started.
            goes_on = server.should_exit and not getattr(server, "_captured_signals", None)
            await stop.wait(only_blocks=goes_on)
            await end_lifespan()

        server.lifespan.shutdown = end_steps_first
        with stop.running():
            await shutdown(*args, **kwargs)

    server.shutdown = shutdown_in_order


def _wrap_hypercorn(lifespan: Any, stop: _Stop) -> None:
    end_lifespan = lifespan.wait_for_shutdown

    async def end_steps_first() -> None:
        await stop.wait()
        await end_lifespan()

    lifespan.wait_for_shutdown = end_steps_first


def _wrap_gunicorn(worker: Any, stop: _Stop) -> None:
    run = worker.run

    def run_and_end_steps() -> None:
        with stop.running():
            run()
            with interruptible():
                concurrent.futures.wait(stop.begin())

    worker.run = run_and_end_steps


def _wrap_uwsgi(uwsgi: Any, stop: _Stop) -> None:
    """uWSGI calls its `atexit` before Python's exit hooks, which its gevent loop even skips."""
    former = getattr(uwsgi, "atexit", None)

    def end_steps_first() -> None:
        WebServer.is_program_ending = True
        with stop.running(), interruptible():
            concurrent.futures.wait(stop.begin())
        if former is not None:
            former()

    uwsgi.atexit = end_steps_first
