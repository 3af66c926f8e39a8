"""The options of the node that `restate-node dev` starts.

Users set options as for any node, by a file or by variables. Those that they leave out get the
values below, and a free port if the usual one is taken.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from restate_node.node.config.environment import PREFIX
from restate_node.node.config.loading import ConfigError, LoadedConfig, load_config
from restate_node.node.config.sources import read_text
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress, free_port
from restate_node.tools.dev.console import DevError
from restate_node.tools.dev.directory import NODE_NAME, LockedDirectory
from restate_node.tools.dev.process_group import Program
from restate_node.types.options.choices import ListenMode

DEFAULTS: Final = {
    "default-num-partitions": "4",
    # A service that halts at a breakpoint neither answers pings nor accepts connections.
    "worker.invoker.inactivity-timeout": "1h",
    "worker.invoker.abort-timeout": "1d",
    "worker.invoker.connect-timeout": "1d",
    "worker.invoker.http2-keep-alive-interval": "0s",
    "shutdown-timeout": "5s",
}
GRACE_S: Final = 10.0
"""How long the node may take to stop before it is killed. A graceful stop needs less."""


@dataclass(frozen=True, slots=True)
class NodeSetup:
    """How to start the node, and where it will listen."""

    program: Program
    admin_url: str
    ingress_url: str
    control_url: str
    """The node's address for `restatectl`."""
    warnings: tuple[str, ...]


def node_setup(directory: LockedDirectory, config: str | None, loopback: str) -> NodeSetup:
    """How to start the node. Raises DevError if the user's options are wrong."""
    flags = [
        *("--base-dir", str(directory.path.absolute())),
        *("--node-name", NODE_NAME),
        *("--cluster-name", directory.cluster_name),
        *(("--config", config) if config else ()),
    ]
    asked = _load(flags, {})
    if ListenMode.UNIX in asked.options.listen_modes.values():
        raise DevError('dev needs TCP ports: remove listen-mode = "unix" from the configuration')
    defaults = DEFAULTS | {"bind-ip": loopback} | dict(_ports(asked, loopback))
    variables = {_variable(key): value for key, value in defaults.items() if key not in asked.given}
    options = _load(flags, variables).options
    command = (sys.executable, "-P", "-m", "restate_node.node", *flags)
    return NodeSetup(
        Program(command, variables, GRACE_S, (directory.lock,), directory.log),
        admin_url=str(options.admin.advertised_address).rstrip("/"),
        ingress_url=str(options.ingress.advertised_address).rstrip("/"),
        control_url=str(options.advertised_address).rstrip("/"),
        warnings=asked.warnings,
    )


def _load(flags: list[str], variables: dict[str, str]) -> LoadedConfig:
    try:
        return load_config(flags, {**os.environ, **variables}, read_text, free_port=free_port)
    except ConfigError as error:
        raise DevError(*error.lines) from None


def _ports(asked: LoadedConfig, host: str) -> Iterator[tuple[str, str]]:
    options = asked.options
    for table, port in (
        ("", options.bind_port),
        ("admin.", options.admin.bind_port),
        ("ingress.", options.ingress.bind_port),
    ):
        if f"{table}bind-port" not in asked.given:
            yield f"{table}bind-port", str(port if is_free(host, port) else free_port(host))


def is_free(host: str, port: int) -> bool:
    """Whether a program could listen there now."""
    try:
        ListenAddress(host, port).check_free()
    except BindError:
        return False
    return True


def _variable(key: str) -> str:
    return PREFIX + key.upper().replace(".", "__").replace("-", "_")
