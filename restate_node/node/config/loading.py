"""Loads the configuration of a node: defaults < TOML file < RESTATE_* variables < flags.

    argv ──► flags ─────────────────────────┐
    environ ──► RESTATE_A__B_C ─────────────┤► key -> value ► rules ► resolved NodeOptions
    RESTATE_CONFIG, --config ──► TOML ──────┘        │
             unknown keys ──► warnings ConfigError ◄─┘  one line: where, key, value, remedy

A value that makes no sense stops the node at once: a cluster with a typing error in its
replication is worse than one that does not start. An unknown key is only reported, because a file
may have been written for another release. What becomes of the keys that only Restate has is in
`restate_keys.py`.

Invariant: no effects but through its arguments; what has to be printed (`--help`,
`--version`, `--dump-config`) is handed back in `output`. Driven by the process's entry point.
"""

from __future__ import annotations

import platform
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_network
from typing import Any, cast

from restate_node.node.config import restate_keys
from restate_node.node.config.environment import CONFIG_VARIABLE, variables
from restate_node.node.config.errors import CommandLineError, ConfigError
from restate_node.node.config.flags import Flags, parse_flags
from restate_node.node.config.keys import known_keys, known_tables, leaves, secret_keys, suggestion
from restate_node.node.config.resolution import (
    NOTHING_INFERRED,
    InferredOptions,
    automatic_addresses,
    choose_ports,
    follow_limits,
    resolve,
    settle_retries,
)
from restate_node.node.config.sources import merged
from restate_node.node.config.toml_dump import WITHOUT_EFFECT, toml_text
from restate_node.node.config.unused_keys import matches, unused
from restate_node.node.config.values import parse
from restate_node.types.nodes import Role
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import (
    HIDDEN,
    OptionField,
    Setting,
    mapped,
    walk,
    without_secrets,
)
from restate_node.types.options.validation import validate

__all__ = ["CommandLineError", "ConfigError", "LoadedConfig", "load_config"]

_DUMP_HEADER = "Effective configuration: defaults, file, variables and flags together."
_MIGRATING = (Role.ADMIN, Role.METADATA_SERVER)
_OF_ACCESS = ("auth.", "auth-mode", "admin.auth", "ingress.auth")


@dataclass(frozen=True, slots=True)
class LoadedConfig:
    """A configuration that a node may run with.

    `warnings` and `notices` are lines to log; when `output` is set, print it and exit with 0.
    """

    options: NodeOptions
    warnings: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    output: str | None = None
    path: str | None = None
    """The configuration file."""
    given: frozenset[str] = frozenset()
    """The keys that the file, a variable or a flag has set."""
    inferred: InferredOptions = NOTHING_INFERRED


@dataclass(frozen=True, slots=True)
class _Sources:
    """The values of each source by dotted kebab key. Older names are replaced by current ones."""

    path: str | None
    file: Mapping[str, Any]
    variables: Mapping[str, Any]
    names: Mapping[str, str]  # key -> name of its variable
    flags: Mapping[str, Any]

    def written(self) -> dict[str, Any]:
        """All keys, with the values that won."""
        return {**self.file, **self.variables, **self.flags}

    def origin(self, key: str) -> str:
        """Where the value that won was written."""
        if key in self.flags:
            return f"flag --{key}"
        if key in self.variables:
            return f"variable {self.names[key]}"
        return "command line" if self.path is None else f"file {self.path}"


def load_config(
    argv: Sequence[str],
    environ: Mapping[str, str],
    read_file: Callable[[str], str],
    hostname: str | None = None,
    free_port: Callable[[], int] = lambda: 0,
    loopback: str = "127.0.0.1",
    stored_name: Callable[[NodeOptions], str | None] = lambda _: None,
) -> LoadedConfig:
    """The configuration of this process (`argv` without the program's name), or ConfigError."""
    flags = parse_flags(argv)
    if flags.output is not None:
        return LoadedConfig(NodeOptions(), output=flags.output)
    sources = _read(flags, environ, read_file)
    _refuse(sources)
    given = merged(sources.file, sources.variables, sources.flags)
    asked = _options(given, sources)
    options = settle_retries(follow_limits(asked, given))
    if flags.migrates_metadata:
        options = replace(options, roles=tuple(r for r in options.roles if r in _MIGRATING))
    if problems := validate(options):
        raise ConfigError("invalid configuration: " + "; ".join(problems))
    complete = resolve(
        choose_ports(options, given, free_port),
        platform.node() if hostname is None else hostname,
        loopback,
    )
    warnings = (*_unknown(sources), *_missed(sources), *_lowered(asked, options, given))
    warnings += tuple(_without_ipv6(complete))
    try:
        stored = None if options.node_name else stored_name(complete)
    except ConfigError as error:
        if not flags.dump:
            raise
        stored = None
        warnings += (str(error),)
    if stored is not None:
        warnings += (
            f"this host is named '{complete.node_name}', and base-dir has the data of node "
            f"'{stored}': using that node-name",
        )
        complete = replace(complete, node_name=stored)
    if WITHOUT_EFFECT in given:
        warnings += ("processes has no effect: remove it, and set members to use further cores",)
    shown = complete if flags.shows_secrets else without_secrets(complete)
    output = toml_text(shown, _DUMP_HEADER) if flags.dump else None
    notices = tuple(_unused(sources))
    inferred = InferredOptions(
        automatic_addresses(options),
        is_name_stored=stored is not None,
        provisions_by_default="auto-provision" not in given,
    )
    return LoadedConfig(
        complete, warnings, notices, output, sources.path, frozenset(given), inferred
    )


# ---------------------------------------------------------------- reading


def _read(flags: Flags, environ: Mapping[str, str], read_file: Callable[[str], str]) -> _Sources:
    path = flags.config_path or environ.get(CONFIG_VARIABLE) or None
    file = _read_toml(path, read_file) if path else {}
    found = list(variables(environ))
    sources = _Sources(
        path,
        {**flags.defaults, **_renamed(leaves(file))},
        _renamed((key, raw) for key, _, raw in found),
        {restate_keys.renamed(key, raw)[0]: name for key, name, raw in found},
        flags.overrides,
    )
    _check_tables(sources)
    return sources


def _read_toml(path: str, read_file: Callable[[str], str]) -> dict[str, Any]:
    try:
        return tomllib.loads(read_file(path))
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"configuration file {path} is not TOML: {error}") from None
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigError(
            f"configuration file {path} is not UTF-8 text (line {line}): save it as UTF-8"
        ) from None
    except OSError as error:
        reason = error.strerror or type(error).__name__
        raise ConfigError(f"configuration file {path} cannot be read: {reason}") from None


def _renamed(values: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    """The values under their current names. Parts of one table are joined."""
    found: dict[str, Any] = {}
    for written, value in sorted(values, key=lambda item: restate_keys.precedence(item[0])):
        key, raw = restate_keys.renamed(written, value)
        earlier: Any = found.get(key)
        if isinstance(earlier, dict) and isinstance(raw, dict):
            raw = cast("dict[str, Any]", earlier | raw)
        found[key] = raw
    return found


def _check_tables(sources: _Sources) -> None:
    """Refuses a value where a table belongs."""
    for key in known_tables() & sources.file.keys():
        raise ConfigError(f"file {sources.path}: {key} is a table: write [{key}]")
    for key in known_tables() & sources.variables.keys():
        name = sources.names[key]
        raise ConfigError(f"variable {name} is a table: set its keys, such as {name}__KEY")


def _refuse(sources: _Sources) -> None:
    for reason in restate_keys.refusals(sources.written()):
        raise ConfigError(reason)
    for key in sources.written():
        # A warning is not enough: a misspelt key would leave a port open.
        if key not in known_keys() and key.startswith(_OF_ACCESS):
            raise ConfigError(f"{sources.origin(key)}: unknown key '{key}'{suggestion(key)}")


# ---------------------------------------------------------------- values


def _options(given: Mapping[str, Any], sources: _Sources) -> NodeOptions:
    def read(key: str, entry: OptionField, default: Any) -> Any:
        assert isinstance(entry.about, Setting)
        if key not in given:
            return default
        return _value(entry.about, key, given[key], entry.optional, sources)

    return mapped(NodeOptions(), read)


def _value(about: Setting, key: str, raw: Any, optional: bool, sources: _Sources) -> Any:
    if optional and raw in ("", about.unset, about.unset and "infinite"):
        return None
    is_secret = key in secret_keys()
    if is_secret and raw == HIDDEN:
        raise ConfigError(
            f"{sources.origin(key)}: {key} = {HIDDEN}: --dump-config has hidden this value: "
            "write it here, set its variable, or dump with --show-secrets"
        )
    try:
        return parse(about, raw)
    except ValueError as error:
        shown = repr(raw) if len(repr(raw)) <= 100 else repr(raw)[:100] + "…"
        if is_secret:
            shown = HIDDEN
        kind = CommandLineError if key in sources.flags else ConfigError
        raise kind(f"{sources.origin(key)}: {key} = {shown}: {error}") from None


# ---------------------------------------------------------------- what operators should know


def _unknown(sources: _Sources) -> Iterator[str]:
    for key in sources.written():
        if key not in known_keys() and not restate_keys.is_known(key):
            origin = f" ({sources.names[key]})" if key in sources.names else ""
            yield f"unknown configuration key '{key}'{origin}{suggestion(key)}"


def _missed(sources: _Sources) -> Iterator[str]:
    missed = restate_keys.missed(sources.written())
    if missed:
        yield f"not supported yet, so these settings do nothing: {', '.join(missed)}"


def _lowered(asked: NodeOptions, options: NodeOptions, given: Mapping[str, Any]) -> Iterator[str]:
    wanted = {key: value for key, _, value in walk(asked)}
    for key, about, value in walk(options):
        if about.follows is not None and key in given and value < wanted[key]:
            yield f"{key} = {wanted[key]}: lowered to {about.follows} = {value}; raise that, too"


def _unused(sources: _Sources) -> Iterator[str]:
    """One line about all keys that have no effect here."""
    keys = sources.written().keys() - known_keys()
    if found := "; ".join(unused(key for key in keys if not matches(key, restate_keys.MISSED))):
        yield f"known to Restate, no effect here: {found}"


def _without_ipv6(options: NodeOptions) -> Iterator[str]:
    """A warning if clients can arrive by IPv6, and only their IPv4 addresses have a role."""
    networks = [ip_network(one) for _, _, listed in walk(options.auth.networks) for one in listed]
    versions = {network.version for network in networks if not network.is_loopback}
    bound = options.bind_ip, options.admin.bind_ip, options.ingress.bind_ip
    if versions == {4} and "::" in bound:
        yield (
            "auth.networks has only IPv4 networks, so clients that arrive by IPv6 get no role: "
            'add their networks, or set bind-ip = "0.0.0.0"'
        )
