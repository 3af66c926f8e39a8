"""Gives Django's database connections back after a job, as Django does after a request.

Otherwise each thread of a worker would keep its connection, and a pool would run dry. With `DEBUG`,
the log of its queries would grow. A job in virtual time shares the connection of its test, so it
closes none.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from importlib import import_module
from typing import Final

from restate_node.tasks.node_access import is_virtual

_async_jobs: Final = set[object]()


@contextmanager
def closing_connections() -> Generator[None]:
    """Close Django's old database connections after a job that runs in the calling thread."""
    try:
        yield
    finally:
        if _may_have_connections():
            _close_old_connections()


@asynccontextmanager
async def closing_shared_connections() -> AsyncGenerator[None]:
    """Close Django's old database connections after the last running async job. All async jobs
    query in one thread of Django, and so share their connections.
    """
    _async_jobs.add(job := object())
    try:
        yield
    finally:
        _async_jobs.remove(job)
        if not _async_jobs and _may_have_connections():
            with suppress(RuntimeError):  # The program ends, and has closed that thread.
                await import_module("asgiref.sync").sync_to_async(_close_old_connections)()


def _may_have_connections() -> bool:
    return "django.db.backends.base.base" in sys.modules and not is_virtual()


def _close_old_connections() -> None:
    with suppress(Exception):  # The work of the job is done, so this must not fail it.
        for connection in sys.modules["django.db"].connections.all(initialized_only=True):
            connection.queries_log.clear()
            if not connection.in_atomic_block:
                connection.close_if_unusable_or_obsolete()
