"""Delays gunicorn's `--max-requests` while steps run.

gunicorn replaces a worker only after its exit. A worker that waited for a step would serve no pages
meanwhile. So the worker goes on serving until a request finds no running step. The jobs of that
request wait for the next worker. A step that is left at its exit all the same ends with the
process: see `graceful_shutdown`.

If that last request waits for the result of its calls, or lasts more than 5 s, their steps start in
the old process. They then have only 5 s, or `stop_timeout_s`, after the request.
"""

from __future__ import annotations

import inspect
import sys
import time
import traceback
from collections.abc import Callable
from typing import Any, ClassVar, Final

from restate_node.client.host.long_steps import LONG_S, Conflict, LongSteps

DELAY_S_MAX: Final = 3600.0
"""The longest delay of a replacement, equal to the default timeout of a step. A worker that is
never idle must still be replaced."""
LAST_REQUESTS_S: Final = 5.0
"""How long new steps are deferred after the limit is reached. A request that takes longer may be
polling for the end of a job."""


class RequestLimit(int):
    """Replaces the number in gunicorn's test `requests >= max_requests`, to delay a worker's
    restart. All kinds of gunicorn workers make that test, and none has a hook for it.
    """

    is_reached: ClassVar[bool] = False
    """Whether gunicorn is replacing this process."""
    _reached_s: ClassVar[float] = 0.0
    _is_awaited: ClassVar[dict[str, bool]] = {}
    """For each invocation that the last requests have named, whether a request may wait for it."""

    @classmethod
    def note_invocation(cls, invocation: str, *, is_awaited: bool) -> None:
        if cls.is_reached:
            cls._is_awaited[invocation] = is_awaited

    @classmethod
    def defers(cls, invocation: str, *, has_open_calls: bool) -> bool:
        """Whether to defer the invocation's steps to the gunicorn worker that replaces this one.

        They are not deferred if an HTTP request may be waiting for them. While any call is open,
        that is assumed for each invocation about which nothing else is known.
        """
        is_awaited = cls._is_awaited.get(invocation, has_open_calls)
        return not is_awaited and time.monotonic() - cls._reached_s < LAST_REQUESTS_S

    def __new__(cls, requests: int, is_busy: Callable[[], bool]) -> RequestLimit:
        return super().__new__(cls, requests)

    def __init__(self, requests: int, is_busy: Callable[[], bool]) -> None:
        self._is_busy = is_busy
        self._due_s: float | None = None
        self._has_warned = False

    def __le__(self, requests: int) -> bool:
        if requests < int(self):
            return False
        self._due_s = self._due_s or time.monotonic()
        delay_s = time.monotonic() - self._due_s
        if delay_s > LONG_S and not self._has_warned:
            self._has_warned = True
            LongSteps.warn(Conflict.DELAYS_RECYCLING)
        if not self._is_busy() or delay_s > DELAY_S_MAX:
            RequestLimit.is_reached = True
            RequestLimit._reached_s = RequestLimit._reached_s or time.monotonic()
        return RequestLimit.is_reached

    def __add__(self, jitter: int) -> RequestLimit:
        return RequestLimit(int(self) + jitter, self._is_busy)


def delay_recycling(is_busy: Callable[[], bool]) -> None:
    """Delay gunicorn's `max_requests` while `is_busy`. Does nothing under other servers."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_globals.get("__name__") == "gunicorn.workers.base":
            worker: Any = frame.f_locals["self"]
            if type(worker.max_requests) is int and worker.max_requests < sys.maxsize:
                worker.max_requests = RequestLimit(worker.max_requests, is_busy)
                if hasattr(getattr(worker, "config", None), "limit_max_requests"):  # uvicorn's
                    worker.config.limit_max_requests = worker.max_requests
            return
