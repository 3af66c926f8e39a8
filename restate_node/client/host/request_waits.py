"""Tells how long the web server of this process waits for a request when it stops.

Running steps get that time, too. This module only reads the server's options.
"""

from __future__ import annotations

import inspect
import signal
import sys
import traceback
from math import inf
from typing import Any, ClassVar, Final

from restate_node.client.host.recycling import RequestLimit
from restate_node.client.host.stop_signals import interrupt_handler
from restate_node.client.host.witness_client import WITNESS

KILL_MARGIN_S: Final = 2.0
"""Steps are given up this long before the server would kill the process, which is a crash."""
UWSGI_MERCY_S: Final = 60
_LOCALS: Final = {
    ("uvicorn.server", "run"): "self",
    ("gunicorn.workers.base", "init_process"): "self",
    ("hypercorn.asyncio.run", "asyncio_worker"): "config",
}
"""For the function that runs each server, the variable that has its options."""


class WebServer:
    """The servers that run this process. A worker of gunicorn may run uvicorn."""

    _found: ClassVar[dict[str, Any]] = {}
    """By the name of the package."""
    is_program_ending: ClassVar[bool] = False
    """Set at the exit of a program that has called `start()`. uWSGI shows its stop only so."""

    @classmethod
    def find(cls) -> dict[str, Any]:
        """The servers that run now. They are remembered, since none is left at a program's end."""
        package, server = interrupt_handler()
        found: dict[str, Any] = {package: server} if package == "uvicorn" else {}
        for frame, _ in traceback.walk_stack(inspect.currentframe()):
            module = str(frame.f_globals.get("__name__"))
            if (name := _LOCALS.get((module, frame.f_code.co_name))) is not None:
                found[module.partition(".")[0]] = frame.f_locals.get(name)
        cls._found |= found
        return found

    @classmethod
    def request_wait_s(cls) -> float:
        """The time for a request in the present stop. 0 if no server stops, after Ctrl-C, and if
        the server reloads code for a developer.
        """
        limits = {"uvicorn": _of_uvicorn, "gunicorn": _of_gunicorn, "hypercorn": _of_hypercorn}
        try:
            waits_s = (limits[package](server) for package, server in cls._found.items())
            wait_s = min(waits_s, default=None) or _of_uwsgi()
        except (AttributeError, TypeError, ValueError):  # Another release has other options.
            return 0.0
        return wait_s if wait_s and not WITNESS.has_seen_ctrl_c() else 0.0


def _of_uvicorn(server: Any) -> float:
    is_stopping = server.started and not any(one.is_serving() for one in server.servers)
    is_interrupted = signal.SIGINT in getattr(server, "_captured_signals", ())
    if not is_stopping or is_interrupted or server.config.should_reload:
        return 0.0
    timeout_s = server.config.timeout_graceful_shutdown
    return inf if timeout_s is None else timeout_s


def _of_gunicorn(worker: Any) -> float:
    # `recycling` has waited for the steps already, and no other worker serves pages meanwhile.
    is_stopping = not worker.alive or hasattr(worker, "config")  # uvicorn's worker has that.
    if not is_stopping or RequestLimit.is_reached or worker.cfg.reload:
        return 0.0
    return worker.cfg.graceful_timeout - KILL_MARGIN_S


def _of_hypercorn(config: Any) -> float:
    wait_s = min(config.graceful_timeout, config.shutdown_timeout - KILL_MARGIN_S)
    return 0.0 if config.use_reloader else wait_s


def _of_uwsgi() -> float:
    options: dict[str, Any] | None = getattr(sys.modules.get("uwsgi"), "opt", None)
    if options is None or not WebServer.is_program_ending:
        return 0.0
    if any(name.startswith("py") and name.endswith("reload") for name in options):
        return 0.0
    return int(options.get("worker-reload-mercy", UWSGI_MERCY_S)) - KILL_MARGIN_S
