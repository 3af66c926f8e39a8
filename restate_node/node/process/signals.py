"""Makes a node react to signals, and to changes of its configuration files."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from restate_node.node.node import Node
from restate_node.node.reloading.jwks_refresher import JwksRefresher
from restate_node.node.reloading.reloader import ConfigFile, Reloader
from restate_node.node.reloading.sighup import follow_hangups
from restate_node.runtime.task_center import TaskKind


def follow_signals(stop: Callable[[str], None]) -> None:
    """Call `stop` with the reason at each SIGTERM and SIGINT."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        name = signal.Signals(number).name
        loop.add_signal_handler(number, stop, f"received {name}")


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
