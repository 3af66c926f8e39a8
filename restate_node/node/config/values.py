"""Parses configuration values from files, variables and flags, and renders them as TOML.

    "1s 500ms" | "PT1.5S" -> 1500    "32MiB" | "32Mi" -> 33554432    "32MB" | "32M" -> 32000000
    "2" | 2 | "{node: 2}" -> replication
    "[a, b]" | "a,b" | ["a"]     -> tuple

A variable is always text while TOML has types, so every kind also takes its value as text.
Invariant: `parse(setting, render(setting, value)) == value`. A size with a fraction means the
nearest byte; a duration is rounded up to a whole millisecond.

Every refusal is a ValueError that says what to write instead; the caller adds where it was written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from fractions import Fraction
from ipaddress import ip_address
from math import ceil, isfinite
from typing import Any, cast
from urllib.parse import urlsplit

from restate_node.node.config.environment import structured
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import NodeLocation
from restate_node.types.options.settings import HIDDEN, Setting, ValueKind
from restate_node.types.texts.durations import parse_duration_ms

_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_UNIT_WORDS = {
    "sec": "s",
    "second": "s",
    "min": "m",
    "minute": "m",
    "hr": "h",
    "hour": "h",
    "day": "d",
    "week": "w",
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
    "Replicated": "replicated",
}
"""Values of Restate that have another name here. Logs are always on disks."""
_DURATION_EXPECTED = "write a duration such as 100ms, 5s, 10m or PT10M"
_SIZE_EXPECTED = "write a size such as 64KiB, 32MiB or 1GB"
_TEXTS_EXPECTED = 'write a list such as ["a", "b"]'
_ADDRESS_EXPECTED = "write host:port such as 0.0.0.0:5122 or [::]:5122"
_URL_EXPECTED = "write a URL such as http://127.0.0.1:5122/"
_PORT_MAX = 65_535


def parse(setting: Setting, raw: object) -> Any:
    """The value that `raw` means for this setting; ValueError says what to write instead."""
    if setting.choices is not None:
        return _parse_choices(setting, setting.choices, raw)
    return _PARSERS[setting.kind](raw)


def render(setting: Setting, value: Any) -> str:
    """TOML text of a value, so that `parse` gives it back, unless it is hidden."""
    if value == HIDDEN:
        return _quote(HIDDEN)
    match setting.kind:
        case ValueKind.DURATION:
            return _quote(duration_in_one_unit(value))
        case ValueKind.SIZE:
            return _quote(size_in_one_unit(value))
        case ValueKind.CHOICE:
            return _quote(value.value)
        case ValueKind.CHOICES:
            return _list([choice.value for choice in value])
        case ValueKind.TEXTS | ValueKind.URLS:
            return _list(list(value))
        case ValueKind.FLAG | ValueKind.COUNT | ValueKind.RATIO:
            return json.dumps(value)
        case ValueKind.HEADERS:
            return "{" + ", ".join(f"{_quote(name)} = {_quote(text)}" for name, text in value) + "}"
        case ValueKind.REPLICATION:
            found = cast(ReplicationProperty, value)
            is_plain = found == ReplicationProperty.of_nodes(found.copies)
            return str(found.copies) if is_plain else _quote(str(found))
        case ValueKind.TEXT | ValueKind.ADDRESS | ValueKind.URL | ValueKind.LOCATION:
            return _quote(str(value))


def duration_in_one_unit(duration_ms: int) -> str:
    """The largest unit that needs no fraction: 90000 is `90s`, 120000 is `2m`."""
    for unit in ("d", "h", "m", "s"):
        length_ms = _UNITS_MS[unit]
        if duration_ms and duration_ms % length_ms == 0:
            return f"{duration_ms // length_ms}{unit}"
    return f"{duration_ms}ms" if duration_ms else "0s"


def size_in_one_unit(size_bytes: int) -> str:
    """The largest binary unit that needs no fraction."""
    for unit, name in (("ti", "TiB"), ("gi", "GiB"), ("mi", "MiB"), ("ki", "KiB")):
        if size_bytes and size_bytes % _BYTES[unit] == 0:
            return f"{size_bytes // _BYTES[unit]}{name}"
    return f"{size_bytes}B"


def parse_duration(raw: object) -> int:
    """Whole milliseconds, from either notation of Restate, or from words in any case and order."""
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
            raise ValueError(_DURATION_EXPECTED)
        duration_ms += float(part[1]) * unit_ms
        position = part.end()
    if not written:
        raise ValueError(_DURATION_EXPECTED)
    return ceil(duration_ms)


def parse_size(raw: object) -> int:
    """Parse a size, and return it in bytes."""
    if isinstance(raw, int) and not isinstance(raw, bool):
        return raw
    found = _SIZE.fullmatch(raw) if isinstance(raw, str) else None
    unit = _BYTES.get(found[2].lower().removesuffix("b")) if found else None
    if found is None or unit is None:
        raise ValueError(_SIZE_EXPECTED)
    return round(Fraction(found[1]) * unit)


def parse_address(raw: object) -> str:
    """Parse `host:port`, or an IP address alone. An IPv6 host is in brackets."""
    written = raw.strip() if isinstance(raw, str) else ""
    with suppress(ValueError):
        ip = ip_address(written.strip("[]"))
        return f"[{ip}]" if ip.version == 6 else str(ip)
    found = _ADDRESS.fullmatch(written)
    if found is None or int(found[2]) > _PORT_MAX:
        raise ValueError(_ADDRESS_EXPECTED)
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
        raise ValueError(_URL_EXPECTED) from None
    is_whole = bool(parts.hostname) and (has_scheme or has_port)
    has_space = any(character.isspace() for character in written)
    if parts.scheme not in ("http", "https") or not is_whole or has_space:
        raise ValueError(_URL_EXPECTED)
    return parts._replace(path=parts.path or "/").geturl()


def _parse_urls(raw: object) -> tuple[str, ...]:
    return tuple(_parse_url(item) for item in _parse_texts(raw))


def _parse_text(raw: object) -> str:
    if isinstance(raw, str):
        return raw
    if isinstance(raw, int | float) and not isinstance(raw, bool):
        return str(raw)
    raise ValueError("write a text in quotes")


def _parse_texts(raw: object) -> tuple[str, ...]:
    items = _split_list(raw) if isinstance(raw, str) else raw
    if not isinstance(items, list | tuple):
        raise ValueError(_TEXTS_EXPECTED)
    found = cast("list[object] | tuple[object, ...]", items)
    if not all(isinstance(item, str) for item in found):
        raise ValueError(_TEXTS_EXPECTED)
    return cast("tuple[str, ...]", tuple(found))


def _split_list(written: str) -> object:
    """A list from one text: `["a", "b"]`, `[a, b]` or `a,b`."""
    found = structured(written)
    items = cast("list[object]", found if isinstance(found, list) else str(found).split(","))
    return [item.strip().strip("\"'") if isinstance(item, str) else item for item in items if item]


def _parse_flag(raw: object) -> bool:
    if isinstance(raw, bool):
        return raw
    if isinstance(raw, str) and raw.strip().lower() in ("true", "false"):
        return raw.strip().lower() == "true"
    raise ValueError("write true or false")


def _parse_count(raw: object) -> int:
    if isinstance(raw, int) and not isinstance(raw, bool):
        return raw
    if isinstance(raw, str) and re.fullmatch(r"\s*-?[0-9]{1,18}\s*", raw):
        return int(raw)
    raise ValueError("write a whole number")


def _parse_ratio(raw: object) -> float:
    if isinstance(raw, int | float) and not isinstance(raw, bool) and isfinite(raw):
        return float(raw)
    if isinstance(raw, str) and re.fullmatch(r"\s*-?[0-9]{1,18}(\.[0-9]{1,18})?\s*", raw):
        return float(raw)
    raise ValueError("write a number such as 0.5")


def _parse_replication(raw: object) -> ReplicationProperty:
    if isinstance(raw, dict):
        scopes = cast("dict[str, object]", raw)
        raw = "{" + ", ".join(f"{scope}: {factor}" for scope, factor in scopes.items()) + "}"
    if isinstance(raw, bool) or not isinstance(raw, int | str):
        raise ValueError('write a number such as 2, or scopes such as "{node: 3, zone: 2}"')
    return ReplicationProperty.parse(str(raw))


def _parse_headers(raw: object) -> tuple[tuple[str, str], ...]:
    found = structured(raw) if isinstance(raw, str) else raw
    if not isinstance(found, dict):
        raise ValueError('write a table such as {x-team = "payments"}')
    headers = tuple(cast("dict[str, object]", found).items())
    for name, text in headers:
        if not isinstance(text, str) or _HEADER.fullmatch(f"{name}:{text}") is None:
            raise ValueError(f"{name!r} is no usable HTTP header")
    return tuple((name.lower(), str(text).strip()) for name, text in headers)


def _parse_location(raw: object) -> NodeLocation:
    """Parse `region.zone`. It accepts `region.`, which `$REGION.$ZONE` gives without a zone."""
    return NodeLocation.parse(_parse_text(raw).strip().removesuffix("."))


def _parse_choices(setting: Setting, choices: type[Enum], raw: object) -> Any:
    if setting.kind is ValueKind.CHOICES:
        found = [_parse_choice(choices, item) for item in _parse_texts(raw)]
        return tuple(dict.fromkeys(found))
    return _parse_choice(choices, raw)


def _parse_choice(choices: type[Enum], raw: object) -> Enum:
    wanted = _SAME_WORDS.get(raw, raw) if isinstance(raw, str) else raw
    for choice in choices:
        if wanted == choice.value:
            return choice
    raise ValueError(f"{raw!r} is not one of " + ", ".join(choice.value for choice in choices))


def _quote(written: str) -> str:
    """A TOML basic string; JSON's escapes are a subset of TOML's but for DEL."""
    return json.dumps(written, ensure_ascii=False).replace("\x7f", "\\u007f")


def _list(items: list[str]) -> str:
    return "[" + ", ".join(_quote(item) for item in items) + "]"


_PARSERS: dict[ValueKind, Callable[[object], Any]] = {
    ValueKind.TEXT: _parse_text,
    ValueKind.TEXTS: _parse_texts,
    ValueKind.FLAG: _parse_flag,
    ValueKind.COUNT: _parse_count,
    ValueKind.RATIO: _parse_ratio,
    ValueKind.DURATION: parse_duration,
    ValueKind.SIZE: parse_size,
    ValueKind.ADDRESS: parse_address,
    ValueKind.URL: _parse_url,
    ValueKind.URLS: _parse_urls,
    ValueKind.REPLICATION: _parse_replication,
    ValueKind.LOCATION: _parse_location,
    ValueKind.HEADERS: _parse_headers,
}
