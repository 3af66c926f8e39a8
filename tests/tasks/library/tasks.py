"""Django's tasks, and one of ours."""

import asyncio
import os
import threading
from functools import wraps

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection

import restate_node

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

jobs = restate_node.Tasks("Library")


@jobs.task(time_limit_s=300)
def rename(group: int, name: str) -> str:
    Group.objects.filter(pk=group).update(name=name)
    return count.enqueue().id


@jobs.task(time_limit_s=300, reuse_process=True)
def break_connection() -> int:
    """Leaves a persistent connection as a restart of the database does."""
    connection.settings_dict["CONN_MAX_AGE"] = None
    Group.objects.count()
    connection.connection.close()
    connection.is_usable = lambda: False
    return os.getpid()


def undecorated() -> None: ...


@jobs.task
async def count_async() -> int:
    return await Group.objects.acount()


@task
def count() -> int:
    return Group.objects.count()


@task
def by_length(names: dict[str, str]) -> dict[int, str]:
    return {len(name): key for key, name in names.items()}


@task(takes_context=True)
async def describe(context, prefix, *, suffix):
    return prefix, context.task_result.id, context.attempt, await Group.objects.acount(), suffix


loops = set()


@task
async def count_loops() -> list:
    """The loops of all its runs, and the thread of its queries."""
    loops.add(asyncio.get_running_loop())
    return [len(loops), await sync_to_async(lambda: threading.current_thread().name)()]


debugged = []


@task
def query_with_debug() -> int:
    """Logs its query as with `DEBUG`, and returns how many its connection has logged."""
    connection.force_debug_cursor = True
    Group.objects.count()
    debugged.append(connection.queries_log)
    return len(connection.queries_log)


@task(queue_name="slow-mail")
def fail() -> None:
    raise KeyError("no")


def with_session(function):
    return wraps(function)(lambda *args, **kwargs: function("session", *args, **kwargs))


@task
@with_session
def scan(session, page: int, dpi: int = 1) -> int:
    return page * dpi


@task
@with_session
def former_scan(session, page: int) -> int:
    return page
