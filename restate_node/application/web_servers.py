"""What `start()` must do under particular web servers.

uWSGI      Its master forks without Python's lock and hooks. A worker would hang if a thread had
           held that lock. So the master keeps no thread, and each worker links after its fork.
gunicorn   Under gevent, threads are greenlets, which a fork copies with their running steps.
uvicorn    It raises SIGTERM again after its shutdown, which would skip the end of the program.
"""

from __future__ import annotations

import signal
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from importlib import import_module
from types import FrameType
from typing import Any, TypeVar

from restate_node.application.blocking_node import StartedNode
from restate_node.application.errors import ConfigurationError
from restate_node.application.node import EmbeddedNode
from restate_node.application.node_thread import NodeThread

Result = TypeVar("Result")


def check_server() -> None:
    """Raise EmbeddingError if the node's thread cannot work under this server."""
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        raise ConfigurationError(
            "uWSGI runs no threads, and the node needs one: add --enable-threads"
        )
    if _are_threads_greenlets() and _is_preloading():
        raise ConfigurationError(
            "under gevent or eventlet, each worker would repeat the steps of gunicorn's master: "
            "remove --preload, or call start() in the hook post_worker_init"
        )


def is_uwsgi_master() -> bool:
    """Whether uWSGI has loaded the application outside of a worker, as it does by default."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "worker_id") and not (uwsgi.worker_id() or uwsgi.mule_id())


class UwsgiNode(StartedNode):
    """The node of an application that uWSGI's master has loaded. There, it links for each call."""

    @property
    def pid(self) -> int:
        if not is_uwsgi_master():
            return super().pid
        with self._brief_thread() as thread:
            return thread.node.pid

    def link_workers(self) -> None:
        """Register the handlers, and let each worker link later. Raises EmbeddingError."""
        with self._brief_thread():
            pass
        with suppress(Exception):  # A later import would replace the hook. It needs a master.
            import_module("uwsgidecorators")
        uwsgi: Any = sys.modules["uwsgi"]
        former = getattr(uwsgi, "post_fork_hook", None)

        def after_fork() -> None:
            if former is not None:
                former()
            if uwsgi.worker_id() and not self._is_closed:
                self.thread()

        uwsgi.post_fork_hook = after_fork

    def _run(self, call: Callable[[EmbeddedNode], Awaitable[Result]]) -> Result:
        if not is_uwsgi_master() or self._is_closed:
            return super()._run(call)
        with self._brief_thread() as thread:
            return thread.run(call)

    def _brief_thread(self) -> closing[NodeThread]:
        return closing(NodeThread(self._opening))


def outlast_uvicorn() -> None:
    """Let the program reach its end, if uvicorn handles SIGTERM already, as in its workers.

    Only the main thread blocks the signal, so a second one from outside still acts.
    """
    former = signal.getsignal(signal.SIGTERM)
    is_of_uvicorn = str(getattr(former, "__module__", "")).startswith("uvicorn.")
    if callable(former) and is_of_uvicorn and threading.current_thread() is threading.main_thread():

        def handle(number: int, frame: FrameType | None) -> None:
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            former(number, frame)

        signal.signal(signal.SIGTERM, handle)


def _are_threads_greenlets() -> bool:
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("threading"))
        or (eventlet and eventlet.is_monkey_patched("thread"))
    )


def _is_preloading() -> bool:
    return any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) == ("gunicorn.arbiter", "setup")
        for frame, _ in traceback.walk_stack(None)
    )
