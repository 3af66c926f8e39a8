"""The command line of `restate-node`.

Flags are spelled as the keys that they override; values stay text, because one parser reads flags,
files and variables. Nothing is printed here: the output of `--help` and `--version` is returned, so
that loading a configuration has no effects.
"""

from __future__ import annotations

import argparse
from argparse import SUPPRESS
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn

from restate_node.node.config.errors import CommandLineError
from restate_node.node.config.restate_keys import renamed
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import walk
from restate_node.version import version_line

OVERRIDES = (
    "node-name",
    "cluster-name",
    "roles",
    "members",
    "location",
    "force-node-id",
    "auto-provision",
    "restore-from",
    "restore-to-time",
    "base-dir",
    "listen-mode",
    "use-random-ports",
    "bind-ip",
    "bind-port",
    "bind-address",
    "advertised-host",
    "advertised-address",
    "default-num-partitions",
    "default-replication",
    "shutdown-timeout",
    "log-filter",
    "log-format",
    "log-disable-ansi-codes",
    "tracing-endpoint",
    "tracing-services-endpoint",
)
"""Keys that have a flag."""

OF_RESTATE = (
    "tracing-runtime-endpoint",
    "tracing-json-path",
    "tracing-filter",
)
"""Keys of Restate that have a flag there; see `restate_keys.py` for what becomes of them."""

OLDER_NAMES = {
    "roles": ("--role",),
    "location": ("--node-location",),
    "auto-provision": ("--allow-bootstrap",),
    "default-num-partitions": ("--bootstrap-num-partitions",),
}

_EPILOGUE = (
    "Every key of the file can also be set by a variable: bifrost.default-provider is "
    "RESTATE_BIFROST__DEFAULT_PROVIDER. Flags win over variables, variables over the file. "
    "Without any of them a single node with all roles starts and founds a cluster. "
    "While you write a service, use `restate-node dev`: see restate-node dev --help. "
    "`restate-node worker` runs an application as a worker of a cluster."
)


@dataclass(frozen=True, slots=True)
class Flags:
    """What the command line asked for."""

    overrides: Mapping[str, Any]
    defaults: Mapping[str, Any]
    """Values of keys that are given nowhere else."""
    migrates_metadata: bool = False
    config_path: str | None = None
    dump: bool = False
    shows_secrets: bool = False
    output: str | None = None


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise CommandLineError(f"command line: {message}; see restate-node --help")


def parse_flags(argv: Sequence[str]) -> Flags:
    """Reads the arguments after the program's name; CommandLineError when they make no sense."""
    parser = _parser()
    found = vars(parser.parse_args(list(argv)))
    keys = OVERRIDES + OF_RESTATE
    overrides = {key: found[_name(key)] for key in keys if found[_name(key)] is not None}
    if "roles" in overrides:
        overrides["roles"] = ",".join(overrides["roles"])
    if "force-node-id" in overrides:
        overrides["force-node-id"] = overrides["force-node-id"].removeprefix("N")
    defaults: dict[str, Any] = {"auto-provision": False} if found["production"] else {}
    if found["metadata_store_address"] is not None:
        key, raw = renamed("metadata-store-client.address", found["metadata_store_address"])
        defaults[key] = raw
    return Flags(
        overrides=overrides,
        defaults=defaults,
        migrates_metadata=found["metadata_migration_mode"],
        config_path=found["config_file"],
        dump=found["dump_config"],
        shows_secrets=found["show_secrets"],
        output=_output(parser, found),
    )


def _output(parser: argparse.ArgumentParser, found: Mapping[str, Any]) -> str | None:
    if found["help"]:
        return parser.format_help()
    return version_line("restate-node") if found["version"] else None


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="restate-node",
        description="One node of a Restate cluster.",
        epilog=_EPILOGUE,
        add_help=False,
        allow_abbrev=False,
    )
    add = parser.add_argument
    helps = {key: about.documentation.replace("%", "%%") for key, about, _ in walk(NodeOptions())}
    add("-c", "--config-file", "--config", metavar="FILE", help="TOML file [env: RESTATE_CONFIG]")
    add("--dump-config", action="store_true", help="Print the effective configuration and exit.")
    add("--show-secrets", action="store_true", help="Let --dump-config print keys and tokens.")
    for key in OVERRIDES:
        names = [f"--{key}", *OLDER_NAMES.get(key, ())]
        if key == "roles":
            add(*names, nargs="*", action="extend", metavar="ROLE", help=helps[key])
        else:
            add(*names, dest=_name(key), metavar="VALUE", help=helps[key])
    add("--production", action="store_true", help="Found no cluster unless auto-provision is set.")
    add("--metadata-store-address", metavar="URL", help="A node to join by, if no other is given.")
    add("--metadata-migration-mode", action="store_true", help="Take only roles of metadata.")
    add("--no-logo", action="store_true", help=SUPPRESS)
    for key in OF_RESTATE:
        add(f"--{key}", help=SUPPRESS)
    add("-h", "--help", action="store_true", help="Print this and exit.")
    add("-V", "--version", action="store_true", help="Print the version and exit.")
    return parser


def _name(key: str) -> str:
    return key.replace("-", "_")
