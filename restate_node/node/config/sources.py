"""Reads the file and the variables, and remembers where each value was written.

pydantic-settings does not read them, because they must mean what they mean to Restate's server:
keys have older names, and a list such as `[worker,admin]` in a variable is not JSON.
"""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from io import StringIO
from pathlib import Path
from typing import Any, cast

from restate_node.node.config.environment import CONFIG_VARIABLE, variables
from restate_node.node.config.errors import ConfigError
from restate_node.node.config.flags import Flags
from restate_node.node.config.keys import leaves
from restate_node.node.config.restate_keys import precedence, renamed
from restate_node.types.texts.text_files import file_text


@dataclass(frozen=True, slots=True)
class Sources:
    """The values of each source by dotted kebab key. Older names are replaced by current ones."""

    path: str | None
    file: Mapping[str, Any]
    variables: Mapping[str, Any]
    names: Mapping[str, str]  # key -> name of its variable
    flags: Mapping[str, Any]

    def written(self) -> dict[str, Any]:
        """All keys, each with the value of the source that takes precedence."""
        return {**self.file, **self.variables, **self.flags}

    def origin(self, key: str) -> str:
        """Where the effective value of the key was written."""
        if key in self.flags:
            return f"flag --{key}"
        if key in self.variables:
            return f"variable {self.names[key]}"
        return "command line" if self.path is None else f"file {self.path}"


def read_sources(
    flags: Flags, environ: Mapping[str, str], read_file: Callable[[str], str]
) -> Sources:
    """Read the values of each source. Raises ConfigError if the file cannot be read as TOML."""
    path = flags.config_path or environ.get(CONFIG_VARIABLE) or None
    file = _read_toml(path, read_file) if path else {}
    found = list(variables(environ))
    return Sources(
        path,
        {**flags.defaults, **_renamed(leaves(file))},
        _renamed((key, raw) for key, _, raw in found),
        {renamed(key, raw)[0]: name for key, name, raw in found},
        flags.overrides,
    )


def read_text(path: str) -> str:
    """Read a user's file, with `\n` at the end of each line. Raises OSError, NotText."""
    return StringIO(file_text(Path(path).read_bytes()), newline=None).read()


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
    for written, value in sorted(values, key=lambda item: precedence(item[0])):
        key, raw = renamed(written, value)
        earlier: Any = found.get(key)
        if isinstance(earlier, dict) and isinstance(raw, dict):
            raw = cast("dict[str, Any]", earlier | raw)
        found[key] = raw
    return found
