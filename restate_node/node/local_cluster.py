"""Three nodes on one machine: `python -m restate_node.node.local_cluster`.

    config/three-nodes/node-*.toml ─▶ one process each ─▶ <base-dir>/node-N.log
                                            │
                     ends, for whatever reason: print that, and go on with the others

A node that ends is not started again, so that users can kill a node and watch the others. Ctrl-C or
SIGTERM ends all remaining nodes, each by its own process id.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from typing import Final

from restate_node.node.config.loading import ConfigError, load_config
from restate_node.node.config.sources import read_text
from restate_node.runtime.fatal_signals import enable_faulthandler
from restate_node.runtime.terminal import print_any_text
from restate_node.types.nodes import Role
from restate_node.types.options.node import NodeOptions

CONFIG_DIRECTORY: Final = "config/three-nodes"
BASE_DIRECTORY: Final = "cluster-data"
STOP_WITHIN_S: Final = 70.0
"""How long nodes get to stop before they are killed. It is longer than a graceful stop takes."""

LAST_WORDS_BYTES_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class LocalNode:
    """One node to start: its command, addresses and log file."""

    name: str
    command: tuple[str, ...]
    addresses: str
    log: Path
    shortcut: str = ""
    """A shorter command that starts this node, if there is one."""


@dataclass(frozen=True, slots=True)
class NodeProcess:
    """A node that was started."""

    node: LocalNode
    process: subprocess.Popen[bytes]


def local_nodes(config_directory: Path, base_directory: Path) -> list[LocalNode]:
    """One node for each `*.toml`; ConfigError when there is none, or one is wrong."""
    paths = sorted(config_directory.glob("*.toml"))
    if not paths:
        raise ConfigError(f"no *.toml in {config_directory}: name the directory with --config")
    return [_local_node(path, base_directory) for path in paths]


def _local_node(path: Path, base_directory: Path) -> LocalNode:
    arguments = ("--config", str(path), "--base-dir", str(base_directory))
    options = load_config(arguments, os.environ, read_text).options
    command = (sys.executable, "-m", "restate_node.node", *arguments)
    log = base_directory / f"{options.node_name}.log"
    shortcut = _make_command(path, base_directory)
    return LocalNode(str(options.node_name), command, _addresses(options), log, shortcut)


def _make_command(path: Path, base_directory: Path) -> str:
    """The `make` command that starts this node. Empty unless the default directories are used."""
    if (path.parent, base_directory) != (Path(CONFIG_DIRECTORY), Path(BASE_DIRECTORY)):
        return ""
    return f"make node N={path.stem.removeprefix('node-')}"


def _addresses(options: NodeOptions) -> str:
    shown = [str(options.advertised_address)]
    if Role.ADMIN in options.roles:
        shown.append(f"admin {options.admin.advertised_address}")
    return "  ".join(shown)


def start(wanted: Sequence[LocalNode]) -> list[NodeProcess]:
    """Start the nodes, and append their output to their log files."""
    children: list[NodeProcess] = []
    for node in wanted:
        node.log.parent.mkdir(parents=True, exist_ok=True)
        with node.log.open("ab") as log:
            process = subprocess.Popen(
                node.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        children.append(NodeProcess(node, process))
    return children


def watch(children: Sequence[NodeProcess], ended: Callable[[NodeProcess], None]) -> None:
    """Wait until all nodes have ended, and report each end once.

    A signal may interrupt it at any time.
    """
    finished: SimpleQueue[NodeProcess] = SimpleQueue()

    def wait(child: NodeProcess) -> None:
        child.process.wait()
        finished.put(child)

    for child in children:
        threading.Thread(target=wait, args=(child,), daemon=True).start()
    for _ in children:
        ended(finished.get())


def stop(children: Sequence[NodeProcess], within_s: float = STOP_WITHIN_S) -> None:
    """Terminate the running nodes, and kill those that do not stop in time."""
    running = [child for child in children if child.process.poll() is None]
    for child in running:
        child.process.terminate()
    for child in running:
        try:
            child.process.wait(within_s)
        except subprocess.TimeoutExpired:
            print(f"{child.node.name} does not stop: killing process {child.process.pid}")
            child.process.kill()
            child.process.wait()


def ending(child: NodeProcess) -> str:
    """A message that says how a node's process ended, and how to start it again."""
    code = child.process.returncode
    how = f"was ended by {signal.Signals(-code).name}" if code < 0 else f"ended with code {code}"
    again = child.node.shortcut or " ".join(child.node.command)
    return f"{child.node.name} {how} {_last_words(child.node.log)}\n  again: {again}"


def _last_words(log: Path) -> str:
    """The last line of a node's log, where a node that refuses to start says what to change."""
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - LAST_WORDS_BYTES_MAX))
        lines = file.read().decode("utf-8", "replace").splitlines()
    return f"({log}: {lines[-1] if lines else 'empty'})"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run until all nodes have ended or a signal comes; returns the exit code."""
    print_any_text()
    given = _parser().parse_args(arguments)
    try:
        wanted = local_nodes(Path(given.config), Path(given.base_dir))
    except ConfigError as error:
        for line in error.lines:
            print(f"local cluster: {line}", file=sys.stderr)
        return 1
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    children: list[NodeProcess] = []
    try:
        children = start(wanted)
        for child in children:
            node = child.node
            print(f"{node.name}  pid {child.process.pid}  {node.addresses}  {node.log}")
        print("Ctrl-C stops them; kill -9 <pid> ends one of them the hard way.", flush=True)
        watch(children, lambda child: print(ending(child), flush=True))
    except KeyboardInterrupt:
        print("stopping", flush=True)
        return 0
    finally:
        stop(children)
    return 1


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m restate_node.node.local_cluster",
        description="Starts one node for each file of a directory, on this machine.",
    )
    parser.add_argument("--config", default=CONFIG_DIRECTORY, help="directory of *.toml files")
    parser.add_argument("--base-dir", default=BASE_DIRECTORY, help="where nodes keep their data")
    return parser


if __name__ == "__main__":
    enable_faulthandler()
    sys.exit(main())
