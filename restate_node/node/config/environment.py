"""Options in variables: `RESTATE_ADMIN__BIND_PORT` is `admin.bind-port`.

    RESTATE_ROLES=[worker,admin]     a list, with or without quotes
    RESTATE_ADMIN={bind-port=9070}   a table
    RESTATE_BASE_DIR="/data"         a text: quotes and spaces around it are dropped

Docker and systemd files often keep the quotes of a value. Names are read as they are, because
Restate does so, too. Text that spells no list or table, such as `{node: 2}`, stays text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from restate_node.node.config.keys import kebab, leaves

CONFIG_VARIABLE = "RESTATE_CONFIG"
PREFIX = "RESTATE_"
OTHER_VARIABLES = {
    "RUST_LOG": "log-filter",
    "http_proxy": "worker.invoker.http-proxy",
    "HTTP_PROXY": "worker.invoker.http-proxy",
    "no_proxy": "worker.invoker.no-proxy",
    "NO_PROXY": "worker.invoker.no-proxy",
}
"""Variables without our prefix that Restate reads. They win over the prefixed variables."""
_NO_OPTIONS = frozenset(
    {
        CONFIG_VARIABLE,
        "RESTATE_ADMIN_URL",
        "RESTATE_AUTH_TOKEN",
        "RESTATE_CLI_CONFIG_HOME",
        "RESTATE_CONFIG_HOME",
        "RESTATE_ENVIRONMENT",
        "RESTATE_INGRESS_URL",
        "RESTATE_LOGGING",
    }
)
"""Variables that are not options: the file's name, and those that the `restate` command and SDKs
read in the same shell."""
_NAMES = ("cluster-name", "node-name")
_OF_KUBERNETES = re.compile(r"RESTATE_(.*_)?(SERVICE_(HOST|PORT.*)|PORT_[0-9]+_(TCP|UDP|SCTP).*)")
"""Variables that Kubernetes sets for services whose names begin with `restate`."""
_KEY = re.compile(r'"([^"]+)"\s*=|([^\s",=\[\]{}]+)\s*=')
_QUOTED = re.compile(r'"([^"]*)"')
_PUNCTUATION = re.compile(r"[,\[\]{}]")


def variables(environ: Mapping[str, str]) -> Iterator[tuple[str, str, Any]]:
    """Dotted key, name of the variable, and value of each option that a variable sets."""
    for name, text in environ.items():
        upper = name.upper()
        is_foreign = _OF_KUBERNETES.fullmatch(upper) or text.startswith(("tcp://", "udp://"))
        if not upper.startswith(PREFIX) or upper in _NO_OPTIONS or is_foreign:
            continue
        keys = [kebab(part) for part in upper.removeprefix(PREFIX).split("__")]
        value: Any = text if keys[0] in _NAMES else structured(text)
        for key in reversed(keys):
            value = {key: value}
        for key, found in leaves(value):
            yield key, name, found
    for name, key in OTHER_VARIABLES.items():
        if environ.get(name):
            yield key, name, environ[name]


def structured(text: str) -> Any:
    """Parse the value of a variable as a list, a table or text."""
    try:
        value, rest = _value(text.strip())
    except (ValueError, RecursionError):
        return text.strip()
    return text.strip() if rest else value


def _value(text: str) -> tuple[Any, str]:
    """Parse the first value of the text, and return it with the rest.

    Raises ValueError if the value has no end.
    """
    if text.startswith("["):
        return _items(text[1:], "]", _value)
    if text.startswith("{"):
        pairs, rest = _items(text[1:], "}", _pair)
        return dict(pairs), rest
    if quoted := _QUOTED.match(text):
        return quoted[1], text[quoted.end() :]
    bare = _PUNCTUATION.split(text, maxsplit=1)[0]
    return bare.strip(), text[len(bare) :]


def _items(text: str, end: str, read: Callable[[str], tuple[Any, str]]) -> tuple[list[Any], str]:
    found: list[Any] = []
    while not (text := text.lstrip()).startswith(end):
        item, text = read(text)
        found.append(item)
        if not text.lstrip().startswith((",", end)):
            raise ValueError(f"{end} is missing")
        text = text.lstrip().removeprefix(",")
    return found, text[1:]


def _pair(text: str) -> tuple[tuple[str, Any], str]:
    if (key := _KEY.match(text)) is None:
        raise ValueError("a key is missing")
    value, rest = _value(text[key.end() :].lstrip())
    return (key[1] or key[2], value), rest
