"""The paths of the admin API, and their description at `/openapi`.

    AdminRoute ─┬▶ a route of `rest.application`
                └▶ an operation of the OpenAPI document, with the JSON schemas of its types

A row names the msgspec types that its handler decodes and encodes. Their names and docstrings
appear in the document, and in clients that are generated from it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Any, Final, Literal, TypeVar

import msgspec

from restate_node.roles.admin.rest.json_bodies import ErrorResponse, Handler
from restate_node.types.cluster.access import AccessRole

Method = TypeVar("Method", bound=Callable[..., Any])
_JSON: Final = "application/json"
_BEARER: Final = {"type": "http", "scheme": "bearer", "description": "Needed if [auth] is on."}
_PATH_PARAMETER: Final = re.compile(r"\{(\w+)\}")
_PUBLISHED_NAMES: Final = {
    "DeploymentUsage": "DeploymentUse",
    "DeploymentUsageList": "DeploymentUses",
    "ErrorResponse": "ErrorAnswer",
    "LimitsUpdate": "NewLimits",
    "Mismatch": "Misfit",
    "MismatchCause": "MisfitCause",
    "MismatchGroup": "MisfitGroup",
    "PausedMismatches": "PausedMisfits",
    "RestartResponse": "Restarted",
    "UseVersionResponse": "UsedVersion",
}
"""A schema keeps its name when its class is renamed: generated clients depend on it."""
_SCHEMA_NAME: Final = re.compile(rf'(?<=["/])({"|".join(_PUBLISHED_NAMES)})(?=")')


@dataclass(frozen=True, slots=True)
class Parameter:
    """An optional parameter of a request."""

    name: str
    type: Any
    description: str
    location: Literal["query", "header"] = "query"


@dataclass(frozen=True, slots=True)
class AdminRoute:
    """One row of the table of paths."""

    method: str
    path: str
    handler: Handler
    summary: str
    _: KW_ONLY
    role: AccessRole | None
    """What a caller needs. None: the path is open to all. `rest.authorization` checks it."""
    name: str | None = None
    """The name of the method in generated clients: Restate's, if it has one. With None, the route
    is not in the document."""
    body: Any = None
    answers: Mapping[int, Any] = field(default_factory=dict[int, Any])
    """The type for each status of success, or None for an answer without a body."""
    parameters: tuple[Parameter, ...] = ()
    binary_type: str | None = None
    """The media type of answers to clients that do not ask for JSON."""
    is_audited: bool = False
    """Whether the route gets an event in the audit trail although it changes nothing."""


def serves(
    request: str,
    answers: Mapping[int, Any],
    *parameters: Parameter,
    role: AccessRole | None,
    body: Any = None,
    is_audited: bool = False,
) -> Callable[[Method], Method]:
    """Declare a method as the handler of a request such as `GET /version`. Its name and docstring
    are the name and summary of the operation.
    """

    def declare(handler: Method) -> Method:
        row = partial(
            AdminRoute,
            *request.split(),
            role=role,
            answers=answers,
            parameters=parameters,
            body=body,
            is_audited=is_audited,
        )
        vars(handler)["row"] = row
        return handler

    return declare


def paths_of(handlers: object) -> list[AdminRoute]:
    """The routes of all methods that are decorated with `serves`, in the order of definition."""
    return [
        method.row(getattr(handlers, name), (method.__doc__ or "").removesuffix("."), name=name)
        for name, method in vars(type(handlers)).items()
        if hasattr(method, "row")
    ]


def describe(paths: Iterable[AdminRoute], version: str) -> dict[str, Any]:
    """Build the OpenAPI 3.1 document of the admin API."""
    named = [path for path in paths if path.name is not None]
    types = [ErrorResponse, *(kind for path in named for kind in _types(path))]
    schemas, components = _schemas(types)
    schema_of = dict(zip(types, schemas, strict=True))
    operations: dict[str, dict[str, Any]] = {}
    for path in named:
        operations.setdefault(path.path, {})[path.method.lower()] = _operation(path, schema_of)
    return {
        "openapi": "3.1.0",
        "info": {"title": "Admin API", "version": version},
        "paths": operations,
        "components": {"schemas": components, "securitySchemes": {"token": _BEARER}},
    }


def _schemas(types: list[Any]) -> tuple[list[Any], dict[str, Any]]:
    """The schema of each type, and the components that they refer to."""
    found = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    text = msgspec.json.encode(found).decode()
    return msgspec.json.decode(_SCHEMA_NAME.sub(lambda name: _PUBLISHED_NAMES[name[0]], text))


def _types(path: AdminRoute) -> list[Any]:
    return [path.body, *path.answers.values(), *(parameter.type for parameter in path.parameters)]


def _operation(path: AdminRoute, schema_of: Mapping[Any, Any]) -> dict[str, Any]:
    def content(kind: Any) -> dict[str, Any]:
        return {} if kind is None else {"content": {_JSON: {"schema": schema_of[kind]}}}

    responses: dict[str, dict[str, Any]] = {
        str(status): {"description": HTTPStatus(status).phrase, **content(kind)}
        for status, kind in path.answers.items()
    }
    if path.binary_type is not None:
        binary = {"schema": {"type": "string", "format": "binary"}}
        responses["200"]["content"][path.binary_type] = binary
    responses["default"] = {"description": "The request failed", **content(ErrorResponse)}
    operation: dict[str, Any] = {
        "operationId": path.name,
        "summary": path.summary,
        "tags": [path.path.split("/")[1]],
        "parameters": _parameters(path, schema_of),
        "responses": responses,
    }
    if path.role is not None:
        operation["security"] = [{"token": [path.role]}, {}]
    if path.body is not None:
        operation["requestBody"] = {"required": True, **content(path.body)}
    return operation


def _parameters(path: AdminRoute, schema_of: Mapping[Any, Any]) -> list[dict[str, Any]]:
    in_path = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in _PATH_PARAMETER.findall(path.path)
    ]
    optional = [
        {
            "name": one.name,
            "in": one.location,
            "description": one.description,
            "schema": schema_of[one.type],
        }
        for one in path.parameters
    ]
    return [*in_path, *optional]
