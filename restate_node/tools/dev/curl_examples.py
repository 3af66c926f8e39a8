"""Builds an example `curl` command for each handler, which a user can paste to call it."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from typing import Any, Final, cast

from restate_node.tools.dev.admin_client import Json

DEPTH_MAX: Final = 4
_PLAIN: Final[Json] = {
    "string": "text",
    "integer": 1,
    "number": 1,
    "boolean": True,
    "array": [],
    "object": {},
}


def curl_lines(ingress_url: str, services: Sequence[Json]) -> Iterator[str]:
    """Commands that call the public handlers of services from the admin API."""
    for service in services:
        key = "" if service["ty"] == "Service" else "/KEY"
        for handler in service["handlers"]:
            if handler["public"]:
                url = shlex.quote(f"{ingress_url}/{service['name']}{key}/{handler['name']}")
                yield f"curl {url} {_body(handler)}"


def _body(handler: Json) -> str:
    if handler["input_description"] == "none":
        return "-X POST"
    schema = handler.get("input_json_schema") or {"type": "object"}
    value = json.dumps(example(schema, schema))
    return f"-H content-type:application/json -d {shlex.quote(value)}"


def example(schema: Any, root: Any, depth: int = 0) -> Any:
    """A value that has the shape of a JSON schema. `root` has the definitions."""
    if not isinstance(schema, dict) or depth > DEPTH_MAX:
        return None
    match cast(Json, schema):
        case {"default": value} | {"const": value} | {"examples": [value, *_]}:
            return value
        case {"enum": [value, *_]}:
            return value
        case {"$ref": str(path)}:
            return example(_defined(root, path), root, depth + 1)
        case {"anyOf": [first, *_]} | {"oneOf": [first, *_]} | {"allOf": [first, *_]}:
            return example(first, root, depth + 1)
        case {"properties": {**parts}}:
            return {name: example(part, root, depth + 1) for name, part in parts.items()}
        case {"type": str(kind)} | {"type": [str(kind), *_]}:
            return _PLAIN.get(kind)
        case _:
            return None


def _defined(root: Any, path: str) -> Any:
    """The part of the schema that a path such as `#/$defs/Order` names, or None."""
    for name in path.split("/")[1:]:
        root = cast(Json, root).get(name) if isinstance(root, dict) else None
    return root
