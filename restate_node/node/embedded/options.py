"""The configuration of an embedded node: the argument `config=`, except for the options that
embedding fixes.

Its name, directory, roles and addresses are fixed. So the same file can serve the node after it has
grown into a cluster. Variables such as `RESTATE_BASE_DIR` do not apply: they are the application's.
"""

from __future__ import annotations

import json
import os
import secrets
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, cast

import msgspec

from restate_node.node.config.loading import LoadedConfig, load_config
from restate_node.node.config.sources import read_text
from restate_node.node.reloading.reloader import ConfigFile
from restate_node.runtime.ports import Disk, StoreError
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.types.nodes import DEFAULT_ROLES
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.workers.embedding import FABRIC_SOCKET, EmbeddedOptions

LOOPBACK: Final = "127.0.0.1"
DEFAULTS: Final = {"default-num-partitions": "4", "log-filter": "warn", "shutdown-timeout": "5s"}
"""The defaults that differ for an embedded node: one process serves all partitions, and each costs
memory and time at the start. The application's next start waits for a stop."""
MAPPING_NAME: Final = "config="
LAST_RUN_FILE: Final = ".last-run"


@dataclass(frozen=True, slots=True)
class EmbeddedConfig:
    """The loaded configuration of an embedded node."""

    loaded: LoadedConfig
    file: ConfigFile | None
    """The configuration file whose changes the node follows. None unless `config=` names a file."""
    addresses: dict[str, ListenAddress]


def config_text(given: EmbeddedOptions) -> str:
    """`config=` as TOML. Raises OSError, UnicodeDecodeError."""
    if isinstance(given.config, str):
        return read_text(given.config)
    return "\n".join(_pairs(given.config or {}))


def _pairs(table: dict[str, Any]) -> list[str]:
    return [f"{_toml(key)} = {_toml(value)}" for key, value in table.items() if value is not None]


def _toml(value: object) -> str:
    if isinstance(value, dict):
        return f"{{{', '.join(_pairs(cast('dict[str, Any]', value)))}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_toml, cast('list[object]', value)))}]"
    return json.dumps(value, ensure_ascii=False)


def load_embedded(home: Path, sockets: Path, given: EmbeddedOptions) -> EmbeddedConfig:
    """Load an embedded node's configuration.

    `sockets` is the directory of its sockets. Raises ConfigError.
    """
    own, path = f"unix:{sockets / FABRIC_SOCKET}", given.config
    fixed = {
        "config-file": path if isinstance(path, str) else MAPPING_NAME,
        "base-dir": home.parent,
        "node-name": home.name,
        "roles": ",".join(role.value for role in DEFAULT_ROLES),
        "members": 1,
        "auto-provision": "true",
        "listen-mode": "all",
        "advertised-address": own,
    }
    ports = {"admin": given.page, "ingress": given.ingress}
    addresses = {name: ListenAddress(LOOPBACK, port) for name, port in ports.items() if port}
    variables = {
        f"RESTATE_{name.upper()}__BIND_ADDRESS": f"{LOOPBACK}:{port or 0}"
        for name, port in ports.items()
    } | {f"RESTATE_{name.upper()}__LISTEN_MODE": "all" for name in ports}
    # Tokens need a closed port for nodes. This node has no such port, so nobody needs the secret.
    variables["RESTATE_CLUSTER_SECRET"] = secrets.token_hex()
    argv, text = [f"--{key}={value}" for key, value in fixed.items()], ""

    def read(_: str) -> str:
        nonlocal text
        text = config_text(given)
        return text

    keys = load_config(argv, variables, read).given if given.config else frozenset[str]()
    argv += (f"--{key}={value}" for key, value in DEFAULTS.items() if key not in keys)
    loaded = load_config(argv, variables, read)
    alone = replace(loaded.options.metadata_client, addresses=(own,))
    return EmbeddedConfig(
        replace(loaded, options=replace(loaded.options, metadata_client=alone)),
        ConfigFile(path, text, argv, variables) if isinstance(path, str) else None,
        addresses,
    )


class _LastRun(msgspec.Struct, frozen=True):
    options: EmbeddedOptions
    working_directory: str


def remember_run(disk: Disk, given: EmbeddedOptions) -> None:
    """Store the options, for a later start by a process that only makes calls.

    On a full disk, the older options stay.
    """
    with suppress(StoreError, OSError):
        content = msgspec.json.encode(_LastRun(given, os.getcwd()))
        if disk.read_file(LAST_RUN_FILE) != content:
            disk.write_file(LAST_RUN_FILE, content)


def resume_last_run(home: Path) -> EmbeddedOptions:
    """Return the options of the node's last run, and change to that run's working directory.

    Paths in the options are relative to that directory.
    """
    try:
        last = msgspec.json.decode((home / LAST_RUN_FILE).read_bytes(), type=_LastRun)
    except (FileNotFoundError, *UNDECODABLE):
        return EmbeddedOptions()
    with suppress(OSError):
        os.chdir(last.working_directory)
    return last.options
