"""Lets Django replace the broken database connections of a step's thread.

Django does that around each request, but a step is not a request. After a restart of the database,
each thread would keep its dead connection for good.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any


def thread_connections() -> list[Any]:
    """The connections that the calling thread has used. Empty in a program without Django."""
    if "django.db.backends.base.base" not in sys.modules:
        return []
    if not sys.modules["django.conf"].settings.configured:
        return []
    return sys.modules["django.db"].connections.all(initialized_only=True)


def check_connections() -> None:
    """Have Django test this thread's connections at their next use, as `CONN_HEALTH_CHECKS` does.

    A working connection stays open, and so does a transaction.
    """
    with suppress(Exception):  # The job's own query reports it.
        for connection in thread_connections():
            if connection.connection is None or connection.in_atomic_block:
                continue
            if connection.autocommit:
                connection.health_check_enabled = True
                connection.health_check_done = False
            if connection.errors_occurred and not connection.is_usable():
                connection.close()  # Django skips the health check for a pooled one.
