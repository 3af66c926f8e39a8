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
from restate_node.node.config.keys import known_options
from restate_node.node.config.restate_keys import renamed
from restate_node.node.config.values import render
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import Setting, ValueKind, walk
from restate_node.version import version_line

_GROUPS = {
    "Node": "node-name=NAME roles=ROLE base-dir=DIRECTORY members=NUMBER location=REGION.ZONE "
    "force-node-id=ID shutdown-timeout=DURATION",
    "Addresses": "bind-ip=IP bind-port=PORT bind-address=IP:PORT advertised-host=HOST "
    "advertised-address=URL listen-mode=MODE use-random-ports=BOOL",
    "Cluster": "cluster-name=NAME auto-provision=BOOL default-num-partitions=NUMBER "
    "default-replication=COPIES restore-from=URL restore-to-time=TIME",
    "Logging and tracing": "log-filter=FILTER log-format=FORMAT log-disable-ansi-codes=BOOL "
    "tracing-endpoint=URL tracing-services-endpoint=URL",
}
"""The keys that have a flag, each with the name of its value, by the headings of `--help`."""

OF_RESTATE = ("tracing-runtime-endpoint", "tracing-json-path", "tracing-filter")
"""Keys that have a flag at Restate but are not options here. See `restate_keys.py`."""

OLDER_NAMES = {
    "roles": ("--role",),
    "location": ("--node-location",),
    "auto-provision": ("--allow-bootstrap",),
    "default-num-partitions": ("--bootstrap-num-partitions",),
}

_USES = """\
The server of a Restate cluster: durable execution on a replicated log.

Usage:
  restate-node [OPTIONS]       Run a node; by default alone, with all roles
  restate-node dev ...         Run a node and your service; reload at each save
  restate-node worker ...      Run your application as a worker of a cluster

Examples:
  restate-node --config node.toml
  restate-node dev shop:app
  restate-node worker shop:app --connect http://localhost:9072"""

_EPILOGUE = """\
Each key of the file has a variable: admin.bind-port is RESTATE_ADMIN__BIND_PORT.
Flags win over variables, and variables over the file.

`restatectl docs options` lists all keys. `dev` and `worker` have their own --help."""


@dataclass(frozen=True, slots=True)
class Flags:
    """The parsed command line of `restate-node`."""

    overrides: Mapping[str, Any]
    defaults: Mapping[str, Any]
    """Default values for the keys that no source sets."""
    migrates_metadata: bool = False
    config_path: str | None = None
    checks: bool = False
    dump: bool = False
    shows_secrets: bool = False
    output: str | None = None


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise CommandLineError(f"command line: {message}; see restate-node --help")


def parse_flags(argv: Sequence[str]) -> Flags:
    """Parse the arguments after the program's name. Raises CommandLineError if they are invalid."""
    parser = _parser()
    namespace, unknown = parser.parse_known_args(list(argv))
    if unknown:  # The value of an unknown flag may be a secret.
        parser.error(f"unrecognized arguments: {unknown[0].partition('=')[0]}")
    found = vars(namespace)
    overrides = {
        key: found[key] for key in (*known_options(), *OF_RESTATE) if found.get(key) is not None
    }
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
        checks=found["check_config"],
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
        usage=SUPPRESS,
        description=_USES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog=_EPILOGUE,
        add_help=False,
        allow_abbrev=False,
    )
    add = parser.add_argument_group("Options").add_argument
    add("-c", "--config-file", "--config", metavar="FILE", help="TOML file [env: RESTATE_CONFIG]")
    add("--check-config", action="store_true", help="Check the options and their files, and exit.")
    add("--dump-config", action="store_true", help="Print the effective configuration and exit.")
    add("--show-secrets", action="store_true", help="Let --dump-config print keys and tokens.")
    add("-h", "--help", action="store_true", help="Print this and exit.")
    add("-V", "--version", action="store_true", help="Print the version and exit.")
    helps = {key: _help(about, default) for key, about, default in walk(NodeOptions())}
    for heading, flags in _GROUPS.items():
        add = parser.add_argument_group(heading).add_argument
        for key, value in (flag.split("=") for flag in flags.split()):
            names = f"--{key}", *OLDER_NAMES.get(key, ())
            many: dict[str, Any] = {"nargs": "*", "action": "extend"} if key == "roles" else {}
            add(*names, dest=key, metavar=value, help=helps[key], **many)
    add = parser.add_argument_group("For command lines of Restate's server").add_argument
    add("--production", action="store_true", help="Found no cluster unless auto-provision is set.")
    add("--metadata-store-address", metavar="URL", help="A node to join by, if no other is given.")
    add("--metadata-migration-mode", action="store_true", help="Take only roles of metadata.")
    add("--no-logo", action="store_true", help=SUPPRESS)
    for key in OF_RESTATE:
        add(f"--{key}", dest=key, help=SUPPRESS)
    return parser


def _help(about: Setting, default: object) -> str:
    text = about.documentation.replace("%", "%%")
    if about.kind is ValueKind.CHOICE:
        text += f" [values: {', '.join(choice.value for choice in about.choices or ())}]"
    shown = "" if default is None else render(about, default).replace('"', "").strip("[]")
    return f"{text} [default: {shown}]" if shown else text
