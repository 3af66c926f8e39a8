"""Validates a JSON value with `jsonschema`, within bounds.

A service has written the schema, and a caller the value. So the work is limited, a `$ref` never
leaves its schema, and no regular expression runs: Python cannot interrupt one that backtracks.

`protocol.invocation.input_compatibility` imports this module at its first use: the library loads
slowly.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from fractions import Fraction
from functools import partial
from typing import Any, Final, cast

import jsonschema
import msgspec
from referencing import Registry

KEYWORDS_MAX: Final = 20_000
"""The most keywords that are evaluated for one value."""
_LIBRARY: Final = cast(Any, jsonschema)
_FORMATS: Final = _LIBRARY.FormatChecker(("uuid", "date", "ipv4", "ipv6"))
"""The formats that are checked: those that need no further package, so that all nodes give the same
answer."""
_UNBOUNDED: Final = (b'"patternProperties"', b'"$schema"')
"""A schema with one of these keywords is not validated. The first runs regular expressions. With
the second, the library would leave our validator."""


class _LimitExceeded(Exception):
    """The validation is given up."""


@dataclass(slots=True)
class ValidationResult:
    """What a schema says about a value."""

    is_valid: bool = True
    """Whether the value is valid, provided that the untested rules hold."""
    missing_field: str | None = None
    untested: set[tuple[str, str, int]] = field(default_factory=set[tuple[str, str, int]])
    """Keyword, rule, and the `id` of the part of the value to which it applies."""


def validate(value: object, schema: dict[str, Any]) -> ValidationResult | None:
    """Validate a value. None if the schema is malformed, or if a bound is reached."""
    body = {keyword: rule for keyword, rule in schema.items() if keyword != "$schema"}
    if any(keyword in msgspec.json.encode(body) for keyword in _UNBOUNDED):
        return None
    found = ValidationResult()
    keywords_left = KEYWORDS_MAX

    def bounded(keyword: str, check: Any, validator: Any, rule: Any, part: Any, parent: Any) -> Any:
        nonlocal keywords_left
        compares_pairs = keyword == "uniqueItems" and validator.is_type(part, "array")
        keywords_left -= len(part) ** 2 // 10 + 1 if compares_pairs else 1
        if keywords_left < 0 or (keyword in ("$ref", "$dynamicRef") and not rule.startswith("#")):
            raise _LimitExceeded
        if keyword == "pattern" or (keyword == "format" and rule not in _FORMATS.checkers):
            if part is not None:
                found.untested.add((keyword, rule, id(part)))
            return ()
        if keyword == "multipleOf" and {type(rule), type(part)} <= {int, float}:
            # As floats, 19.99 is no multiple of 0.01.
            rule, part = Fraction(str(rule)), Fraction(str(part))
        return check(validator, rule, part, parent)

    try:
        draft = _LIBRARY.validators.validator_for(schema, _LIBRARY.Draft202012Validator)
        checks = {name: partial(bounded, name, check) for name, check in draft.VALIDATORS.items()}
        create = _LIBRARY.validators.extend(draft, checks)
        for error in create(body, registry=Registry[Any](), format_checker=_FORMATS).iter_errors(
            value
        ):
            found.is_valid = False
            found.missing_field = found.missing_field or _missing_field([error])
    except Exception:  # For a malformed schema, the library may raise anything.
        return None
    return found


def _missing_field(errors: Iterable[Any]) -> str | None:
    """A required field that is missing. Among alternatives, each must miss one."""
    for error in errors:
        if error.validator == "required":
            return next(str(name) for name in error.validator_value if name not in error.instance)
        if error.validator in ("anyOf", "oneOf") and error.context:
            names = [
                _missing_field(one for one in error.context if one.schema_path[0] == index)
                for index in range(len(error.validator_value))
            ]
            if all(names):
                return names[0]
    return None
