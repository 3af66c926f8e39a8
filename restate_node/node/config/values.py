"""Parses the spellings of option values that pydantic does not know, and renders each value as
TOML.

    "1s 500ms" | "PT1.5S" -> 1500    "32MiB" | "32Mi" -> 33554432    "32MB" | "32M" -> 32000000
    "2" | 2 | "{node: 2}" -> replication
    "[a, b]" | "a,b" | ["a"]     -> list

A variable is always text while TOML has types, so every kind also takes its value as text.
Invariant: a rendered value is loaded as the same value. A size with a fraction means the
nearest byte; a duration is rounded up to a whole millisecond.

Every refusal is a ValueError that says what to write instead; the caller adds where it was written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from fractions import Fraction
from ipaddress import ip_address
from math import ceil
from typing import Any, cast
from urllib.parse import urlsplit

from restate_node.node.config.environment import structured
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import NodeLocation
from restate_node.types.options.ports import PORT_MAX
from restate_node.types.options.settings import HIDDEN, Setting, ValueKind
from restate_node.types.options.throttling import RATE_REMEDY, parse_rate
from restate_node.types.texts.durations import parse_duration_ms

_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_UNIT_WORDS = {
    word: word[0] for word in ("sec", "second", "min", "minute", "hr", "hour", "day", "week")
}
_BYTES = {"": 1} | {
    prefix + binary: base**power
    for power, prefix in enumerate("kmgtpe", start=1)
    for binary, base in (("", 1000), ("i", 1024))
}
"""Factors by unit without its `b`. As at Restate, `M` is a million and `Mi` is 1024 times 1024."""
_DURATION_PART = re.compile(r"\s*([0-9]{1,15}(?:\.[0-9]{1,6})?)\s*([a-z]+)\s*,?", re.IGNORECASE)
_SIZE = re.compile(r"\s*([0-9]{1,18}\.?|[0-9]{0,18}\.[0-9]{1,18})\s*([a-z]*)\s*", re.IGNORECASE)
_ADDRESS = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^\s:/\[\]]+):([0-9]{1,5})")
_HEADER = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+:[^\x00-\x08\x0a-\x1f\x7f]*")
_SAME_WORDS = {
    "local": "replicated",
    "in-memory": "replicated",
    "metadata-store": "metadata-server",
}
"""Values of Restate that have another name here. Logs are always on disks."""
_REMEDIES = {
    ValueKind.TEXT: "write a text in quotes",
    ValueKind.TEXTS: 'write a list such as ["a", "b"]',
    ValueKind.FLAG: "write true or false",
    ValueKind.COUNT: "write a whole number",
    ValueKind.RATIO: "write a number such as 0.5",
    ValueKind.DURATION: "write a duration such as 100ms, 5s, 10m or PT10M",
    ValueKind.SIZE: "write a size such as 64KiB, 32MiB or 1GB",
    ValueKind.ADDRESS: "write host:port such as 0.0.0.0:5122 or [::]:5122",
    ValueKind.URL: "write a URL such as http://127.0.0.1:5122/",
    ValueKind.URLS: 'write a list such as ["http://127.0.0.1:5122/"]',
    ValueKind.REPLICATION: 'write a number such as 2, or scopes such as "{node: 3, zone: 2}"',
    ValueKind.LOCATION: "write region or region.zone",
    ValueKind.RATE: RATE_REMEDY,
    ValueKind.HEADERS: 'write a table of HTTP headers such as {x-team = "payments"}',
}


def parse(setting: Setting, raw: object) -> Any:
    """Translate the spelling of a value. The model then checks its type, bounds and choices."""
    if isinstance(raw, bool) and setting.kind is not ValueKind.FLAG:  # pydantic takes it for 1.
        raise ValueError(remedy(setting))
    return _PARSERS[setting.kind](raw) if setting.kind in _PARSERS else raw


def remedy(setting: Setting) -> str:
    """The hint that tells a user how to correct a value of the wrong type."""
    if setting.choices is not None:
        return "choose from " + ", ".join(choice.value for choice in setting.choices)
    return _REMEDIES[setting.kind] + (f', or "{setting.unset}"' if setting.unset else "")


def render(setting: Setting, value: Any) -> str:
    """TOML text of a value, or of `HIDDEN`."""
    if value == HIDDEN:
        return _toml(HIDDEN)
    match setting.kind:
        case ValueKind.DURATION:
            return _toml(duration_in_one_unit(value))
        case ValueKind.SIZE:
            return _toml(size_in_one_unit(value))
        case ValueKind.CHOICE:
            return _toml(value.value)
        case ValueKind.CHOICES:
            return _toml([choice.value for choice in value])
        case ValueKind.TEXTS | ValueKind.URLS | ValueKind.FLAG | ValueKind.COUNT | ValueKind.RATIO:
            return _toml(value)
        case ValueKind.HEADERS:
            return "{" + ", ".join(f"{_toml(name)} = {_toml(text)}" for name, text in value) + "}"
        case ValueKind.REPLICATION:
            found = cast(ReplicationProperty, value)
            is_plain = found == ReplicationProperty.of_nodes(found.copies)
            return str(found.copies) if is_plain else _toml(str(found))
        case (
            ValueKind.TEXT | ValueKind.ADDRESS | ValueKind.URL | ValueKind.LOCATION | ValueKind.RATE
        ):
            return _toml(str(value))


def duration_in_one_unit(duration_ms: int) -> str:
    """Format a duration in the largest unit without a fraction: 90000 is `90s`, 120000 is `2m`."""
    for unit in ("d", "h", "m", "s"):
        length_ms = _UNITS_MS[unit]
        if duration_ms and duration_ms % length_ms == 0:
            return f"{duration_ms // length_ms}{unit}"
    return f"{duration_ms}ms" if duration_ms else "0s"


def size_in_one_unit(size_bytes: int) -> str:
    """Format a size in the largest binary unit that needs no fraction."""
    for unit, name in (("ti", "TiB"), ("gi", "GiB"), ("mi", "MiB"), ("ki", "KiB")):
        if size_bytes and size_bytes % _BYTES[unit] == 0:
            return f"{size_bytes // _BYTES[unit]}{name}"
    return f"{size_bytes}B"


def parse_duration(raw: object) -> int:
    """Parse a duration into milliseconds.

    It takes both notations of Restate, and words in any case and order.
    """
    if type(raw) is int and raw == 0:  # Only this number needs no unit.
        return 0
    written = raw.strip() if isinstance(raw, str) else ""
    try:
        return parse_duration_ms(written.removeprefix("+"))
    except ValueError:
        return _of_loose_words(written)


def _of_loose_words(written: str) -> int:
    """Parse forms such as `30S 1M` and `1.5d`, which Restate does not accept."""
    duration_ms, position = 0.0, 0
    while position < len(written):
        part = _DURATION_PART.match(written, position)
        unit = part[2].lower() if part else ""
        unit_ms = _UNITS_MS.get(unit) or _UNITS_MS.get(_UNIT_WORDS.get(unit.removesuffix("s"), ""))
        if part is None or unit_ms is None:
            raise ValueError(_REMEDIES[ValueKind.DURATION])
        duration_ms += float(part[1]) * unit_ms
        position = part.end()
    if not written:
        raise ValueError(_REMEDIES[ValueKind.DURATION])
    return ceil(duration_ms)


def parse_size(raw: object) -> int:
    """Parse a size, and return it in bytes."""
    if isinstance(raw, int) and not isinstance(raw, bool):
        return raw
    found = _SIZE.fullmatch(raw) if isinstance(raw, str) else None
    unit = _BYTES.get(found[2].lower().removesuffix("b")) if found else None
    if found is None or unit is None:
        raise ValueError(_REMEDIES[ValueKind.SIZE])
    return round(Fraction(found[1]) * unit)


def parse_address(raw: object) -> str:
    """Parse `host:port`, or an IP address alone. An IPv6 host is in brackets."""
    written = raw.strip() if isinstance(raw, str) else ""
    with suppress(ValueError):
        ip = ip_address(written.strip("[]"))
        return f"[{ip}]" if ip.version == 6 else str(ip)
    found = _ADDRESS.fullmatch(written)
    if found is None or int(found[2]) > PORT_MAX:
        raise ValueError(_REMEDIES[ValueKind.ADDRESS])
    return f"{found[1]}:{int(found[2])}"


def split_address(address: str, default_port: int) -> tuple[str, int]:
    """Host without brackets, and port, of a parsed address."""
    if address.endswith("]") or ":" not in address:
        return address.strip("[]"), default_port
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def join_address(host: str, port: int) -> str:
    """`host:port`, with brackets where IPv6 needs them."""
    with suppress(ValueError):
        host = str(ip_address(host.strip("[]")))
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _parse_url(raw: object) -> str:
    """Return a URL with a scheme and a path, even if only `host:port` was given."""
    written = raw.strip() if isinstance(raw, str) else ""
    if written.startswith("unix:") and len(written) > len("unix:"):
        return written
    has_scheme = "://" in written
    try:
        parts = urlsplit(written if has_scheme else f"http://{written}")
        has_port = parts.port is not None
    except ValueError:
        raise ValueError(_REMEDIES[ValueKind.URL]) from None
    is_whole = bool(parts.hostname) and (has_scheme or has_port)
    has_space = any(character.isspace() for character in written)
    if parts.scheme not in ("http", "https") or not is_whole or has_space:
        raise ValueError(_REMEDIES[ValueKind.URL])
    return parts._replace(path=parts.path or "/").geturl()


def _parse_texts(raw: object) -> tuple[str, ...]:
    """A list of texts, also from one text: `["a", "b"]`, `[a, b]` or `a,b`."""
    items: Any = raw
    if isinstance(raw, str):
        found = structured(raw)
        items = cast("list[object]", found if isinstance(found, list) else str(found).split(","))
        items = [one.strip().strip("\"'") if isinstance(one, str) else one for one in items if one]
    if not isinstance(raw, str | list) or not all(isinstance(one, str) for one in items):
        raise ValueError(_REMEDIES[ValueKind.TEXTS])
    return tuple(items)


def _parse_replication(raw: object) -> ReplicationProperty:
    if isinstance(raw, dict):
        scopes = cast("dict[str, object]", raw)
        raw = "{" + ", ".join(f"{scope}: {factor}" for scope, factor in scopes.items()) + "}"
    return ReplicationProperty.parse(str(raw))


def _parse_headers(raw: object) -> tuple[tuple[str, str], ...]:
    found = structured(raw) if isinstance(raw, str) else raw
    headers = cast("dict[str, Any]", found)
    if not isinstance(found, dict) or not all(
        isinstance(text, str) and _HEADER.fullmatch(f"{name}:{text}")
        for name, text in headers.items()
    ):
        raise ValueError(_REMEDIES[ValueKind.HEADERS])
    return tuple((name.lower(), text.strip()) for name, text in headers.items())


def _parse_location(raw: object) -> NodeLocation:
    """Parse `region.zone`. It accepts `region.`, which `$REGION.$ZONE` gives without a zone."""
    if not isinstance(raw, str | int | float):
        raise ValueError(_REMEDIES[ValueKind.LOCATION])
    return NodeLocation.parse(str(raw).strip().removesuffix("."))


def _parse_rate(raw: object) -> str:
    tokens, period = parse_rate(str(raw))
    return f"{tokens}/{period[0]}"


def _parse_word(raw: object) -> str:
    word = str(raw).lower()
    return _SAME_WORDS.get(word, word)


def _toml(value: object) -> str:
    """Format a text, number or list as TOML.

    JSON's escapes are valid in TOML, so only DEL needs an escape of its own.
    """
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


_PARSERS: dict[ValueKind, Callable[[object], Any]] = {
    ValueKind.TEXTS: _parse_texts,
    ValueKind.FLAG: lambda raw: str(raw).strip(),
    ValueKind.CHOICE: _parse_word,
    ValueKind.CHOICES: lambda raw: tuple(dict.fromkeys(map(_parse_word, _parse_texts(raw)))),
    ValueKind.DURATION: parse_duration,
    ValueKind.SIZE: parse_size,
    ValueKind.ADDRESS: parse_address,
    ValueKind.URL: _parse_url,
    ValueKind.URLS: lambda raw: tuple(map(_parse_url, _parse_texts(raw))),
    ValueKind.REPLICATION: _parse_replication,
    ValueKind.LOCATION: _parse_location,
    ValueKind.HEADERS: _parse_headers,
    ValueKind.RATE: _parse_rate,
}
