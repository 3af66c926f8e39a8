"""Finds limits that a request has misplaced or misspelt.

    {"pattern": "acme", "concurrency": 2}       meant: {…, "limits": {"concurrency": 2}}

Requests may have unknown fields, because newer tools of Restate add some. But a rule without limits
is valid, and even exempts its pattern from a wildcard. So an unknown field is a mistake if it looks
like a limit, or if it is all that `limits` has. Used by `roles.admin.rest.limits`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from functools import lru_cache
from itertools import islice
from typing import Final, cast

import msgspec

from restate_node.protocol.limits.rule_book import LimitsUpdate, PutRule
from restate_node.types.execution.rules import Rate

_EXAMPLES: Final = {
    "concurrency": '"limits": {"concurrency": 2}',
    "rate": '"limits": {"rate": {"count": 10, "per": "second", "burst": 1}}',
    "limits": '"limits": {"concurrency": 2, "rate": {"count": 10, "per": "second"}}',
}
_WORDS: Final = {
    **dict.fromkeys(["concurrency", "concurrent", "parallelism"], "concurrency"),
    **dict.fromkeys(["rate", "ratelimit", "throttle", "rps"], "rate"),
    **dict.fromkeys(["limits", "limit"], "limits"),
}
"""Words in the name of a field, and the limit that they stand for."""
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
_SIMILARITY_MIN: Final = 0.8
_NAME_CHARACTERS_MAX: Final = 64
_FIELDS_MAX: Final = 32
"""The unknown fields of a rule that are checked."""


def mistake_in(rule: Mapping[str, object]) -> str | None:
    """What is wrong with the JSON of a rule, and where the limit belongs; None if nothing is."""
    for path, meant in islice(_suspects(rule), _FIELDS_MAX):
        if meant is not None:
            shown = path[:_NAME_CHARACTERS_MAX]
            return f"the field {shown!r} sets no limit: write {_EXAMPLES[meant]}"
    return None


def allows_nothing(rule: Mapping[str, object]) -> bool:
    """Whether the JSON of a rule has a limit below 1, as if its author wanted to stop all calls."""
    limits = _fields(rule.get("limits"))
    numbers = (limits.get("concurrency"), *_fields(limits.get("rate")).values())
    return any(isinstance(number, int) and number < 1 for number in numbers)


def _suspects(rule: Mapping[str, object]) -> Iterator[tuple[str, str | None]]:
    """The unknown fields, each with the limit that it probably means."""
    limits = _fields(rule.get("limits"))
    is_unlimited = all(limits.get(name) is None for name in LimitsUpdate.__struct_fields__)
    for name, value in _unknown(_fields(limits.get("rate")), Rate):
        yield f"limits.rate.{name}", _meant(name, value) or "rate"
    for name, value in _unknown(limits, LimitsUpdate):
        yield f"limits.{name}", _meant(name, value) or ("limits" if is_unlimited else None)
    for name, value in _unknown(rule, PutRule):
        yield name, _meant(name, value)
        if is_unlimited:
            yield from ((f"{name}.{each[0]}", _meant(*each)) for each in _fields(value).items())


def _meant(name: str, value: object) -> str | None:
    """The name of the limit that an unknown field was probably meant to set, or None.

    A field with a text, such as `"limit_reason": "cost"`, is never taken for a limit.
    """
    if name in _EXAMPLES:
        return name
    if name.lower() in Rate.__struct_fields__:
        return "rate"
    if isinstance(value, bool) or (isinstance(value, str) and not value[:1].isdigit()):
        return None
    return _named(name[:_NAME_CHARACTERS_MAX])


@lru_cache(maxsize=_FIELDS_MAX)
def _named(name: str) -> str | None:
    """The limit that a field's name resembles.

    Cached: comparing is slow, and the rules of one request have the same fields.
    """
    words = [word.lower() for word in _WORD.findall(name)]
    for known, meant in _WORDS.items():
        has_letters = sorted(known) in map(sorted, words)
        if has_letters or get_close_matches(known, words, cutoff=_SIMILARITY_MIN):
            return meant
    return None


def _unknown(
    fields: Mapping[str, object], shape: type[msgspec.Struct]
) -> Iterator[tuple[str, object]]:
    known = shape.__struct_fields__
    return (
        (name, value) for name, value in fields.items() if name not in known and value is not None
    )


def _fields(value: object) -> Mapping[str, object]:
    return cast("Mapping[str, object]", value) if isinstance(value, dict) else {}
