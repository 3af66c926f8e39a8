"""Moves a JSON schema into another document, in which `#` means something else.

Used by `roles.admin.rest.openapi`.
"""

from __future__ import annotations

from typing import Any, Final, cast

_VALUES: Final = ("const", "default", "enum", "example", "examples")
"""The keywords that hold the user's data, in which `$ref` is only a text."""
_BY_NAME: Final = ("$defs", "definitions", "dependentSchemas", "patternProperties", "properties")
"""The keywords that hold schemas under the user's names, which may look like keywords."""


def relocated(schema: Any, location: str) -> Any:
    """Copy a JSON schema, and prefix its internal references with `location`.

    The copy has no `$id`, because references would be resolved relative to that.
    """
    if not isinstance(schema, dict):
        return schema
    root = dict(cast("dict[str, Any]", schema))
    own_id = str(root.pop("$id", "")).removesuffix("#")

    def reference(text: Any) -> Any:
        if not isinstance(text, str):
            return text
        document, _, pointer = text.partition("#")
        is_own = document in ("", own_id) and pointer[:1] in ("", "/")
        return location + pointer if is_own else text

    def copy(part: Any) -> Any:
        if isinstance(part, list):
            return [copy(item) for item in cast("list[Any]", part)]
        if not isinstance(part, dict):
            return part
        keywords = cast("dict[str, Any]", part)
        if "$id" in keywords:  # Its references are relative to itself.
            return keywords
        return {keyword: copy_value(keyword, value) for keyword, value in keywords.items()}

    def copy_value(keyword: str, value: Any) -> Any:
        if keyword == "$ref":
            return reference(value)
        if keyword in (*_BY_NAME, "mapping") and isinstance(value, dict):
            each = reference if keyword == "mapping" else copy  # a discriminator has a mapping
            return {name: each(item) for name, item in cast("dict[str, Any]", value).items()}
        return value if keyword in _VALUES else copy(value)

    return copy(root)
