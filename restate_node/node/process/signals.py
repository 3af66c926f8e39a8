"""Makes a node react to signals, and to changes of its configuration files."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import structlog

from restate_node.node.node import Node
from restate_node.node.process.log_setup import drain_log
from restate_node.node.reloading.jwks_refresher import JwksRefresher
from restate_node.node.reloading.reloader import ConfigFile, Reloader
from restate_node.node.reloading.sighup import follow_hangups
from restate_node.runtime.task_center import TaskKind

logger = structlog.get_logger(__name__)

EXIT_INTERRUPTED: Final = 130
DUPLICATE_S: Final = 0.1
"""A wrapper such as `sudo` passes on a Ctrl-C that the node has got from the terminal, too."""


def follow_signals(node: Node, stop: Callable[[str], None] | None) -> None:
    """Call `stop` with the reason at each SIGTERM and SIGINT.

    Without `stop`, they stop the node in order, and a SIGINT during that stop ends the process.
    """

    def stop_node(reason: str) -> None:
        if reason.endswith("SIGINT") and node.stopping_for_s > DUPLICATE_S:
            logger.warning("ending at once, running steps will run again", reason=reason)
            drain_log()
            os._exit(EXIT_INTERRUPTED)  # As after a crash, all that was confirmed is on disk.
        node.tasks.request_shutdown(reason)

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        name = signal.Signals(number).name
        loop.add_signal_handler(number, stop or stop_node, f"received {name}")


class Reloading(NamedTuple):
    """What keeps a node's settings current."""

    files: Reloader
    oidc_keys: JwksRefresher


def keep_reloading(node: Node, file: ConfigFile | None, ends_with_terminal: bool) -> Reloading:
    """Start the tasks that reload on file changes and SIGHUP, and that fetch the OIDC keys."""
    reloader, keys = Reloader(node.live, file), JwksRefresher(node.live)
    node.tasks.spawn(TaskKind.BACKGROUND, "reloader", reloader.run())
    node.tasks.spawn(TaskKind.BACKGROUND, "provider keys", keys.run())
    stop = partial(node.tasks.request_shutdown, "the terminal has closed")
    hangups = follow_hangups(reloader.ask, stop if ends_with_terminal else None)
    node.tasks.spawn(TaskKind.BACKGROUND, "hangups", hangups)
    return Reloading(reloader, keys)
