"""This process's link to the node, and what a step needs to use the database."""

import threading
from functools import wraps

from django.conf import settings
from django.db import close_old_connections

import restate_node
from restate_node.embedding import BlockingNode

_node: BlockingNode | None = None
_opening = threading.Lock()


def serve(app) -> BlockingNode:
    """Run the handlers of `app` in this process, until it ends."""
    global _node
    _node = restate_node.embedded(
        app, settings.RESTATE_DIRECTORY, concurrency=8, stop_timeout_s=20
    ).start()
    return _node


def node() -> BlockingNode:
    """The node. A command or a shell gets one that only makes calls."""
    global _node
    with _opening:
        _node = _node or restate_node.embedded(None, settings.RESTATE_DIRECTORY).start()
        return _node


def close() -> None:
    global _node
    if _node is not None:
        _node.close()
    _node = None


def database_step(function):
    """Treat connections as Django does around a request. Otherwise a step's thread would keep a
    broken one after a restart of the database, and every retry there would fail.
    """

    @wraps(function)
    def step(*arguments, **named):
        close_old_connections()
        try:
            return function(*arguments, **named)
        finally:
            close_old_connections()

    return step
