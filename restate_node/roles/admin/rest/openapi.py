"""The OpenAPI document of a service: how clients call its handlers at the ingress.

Each handler has paths to call and to send, also in a scope, and paths for its outcome by
idempotency key or workflow key. Any invocation can be asked about by its id, or by a body.
Schemas of handlers are put under `components`, once each.
"""

from __future__ import annotations

from typing import Any, Final

from restate_node.roles.admin.rest.schema_references import relocated
from restate_node.roles.admin.rest.views import input_content_type
from restate_node.types.execution.schema import Body, Handler, NoBody, Service
from restate_node.types.execution.targets import TargetKind

_JSON: Final = "application/json"
_TAGS: Final = {
    "Request Response": "Call a handler and wait for its response",
    "Send": "Submit a call and do not wait for its response",
    "Attach": "Wait for the response of a call made before",
    "Get Output": "The response of a call made before, if it is there",
    "Get Status": "Whether a call made before has begun or ended",
}
_QUESTIONS: Final = (
    ("attach", "attachInvocation", "Attach"),
    ("output", "getInvocationOutput", "Get Output"),
    ("status", "getInvocationStatus", "Get Status"),
)


def openapi_of(service: Service, ingress_endpoint: str | None) -> dict[str, Any]:
    """Build the OpenAPI 3.1 document that describes how to call a service at the ingress."""
    paths: dict[str, Any] = {}
    schemas: dict[str, Any] = {"RestateError": _ERROR, "RestateInvocationTarget": _TARGET}
    for handler in service.handlers.values():
        paths |= _handler_paths(service, handler)
        schemas |= _handler_schemas(handler)
    paths |= _invocation_paths()
    about: dict[str, Any] = {"title": service.name, "version": str(service.revision)}
    if service.documentation:
        about["description"] = service.documentation
    document: dict[str, Any] = {
        "openapi": "3.1.0",
        "info": about,
        "paths": paths,
        "components": {
            "parameters": _PARAMETERS,
            "responses": _RESPONSES,
            "schemas": schemas,
        },
        "tags": [{"name": name, "description": text} for name, text in _TAGS.items()],
    }
    if ingress_endpoint is not None:
        document["servers"] = [{"url": ingress_endpoint, "description": "Restate Ingress URL"}]
    return document


def _handler_paths(service: Service, handler: Handler) -> dict[str, Any]:
    keyed = service.type.is_keyed
    key = "/{key}" if keyed else ""
    target = f"{service.name}{key}/{handler.name}"
    common = [_parameter("key")] if keyed else []
    runs = handler.kind is TargetKind.WORKFLOW_RUN
    call_parameters = common if runs else [*common, _parameter("idempotencyKeyHeader")]
    paths = {
        f"/restate/call/{target}": {
            "post": _operation(
                handler,
                "",
                "Request Response",
                f"Call {service.name}/{handler.name} and wait for its response",
                call_parameters,
                {"200": _output(handler), "default": _response("GenericError")},
                _request_body(handler),
            )
        },
        f"/restate/send/{target}": {
            "post": _operation(
                handler,
                "Send",
                "Send",
                f"Submit a call of {service.name}/{handler.name}",
                [*call_parameters, _parameter("delay")],
                {
                    "200": _response("Send"),
                    "202": _response("Send"),
                    "default": _response("GenericError"),
                },
                _request_body(handler),
            )
        },
    }
    paths |= dict(_in_scope(path, item["post"]) for path, item in paths.items())
    if runs:
        base, parameters = f"/restate/workflow/{service.name}/{{key}}", common
    else:
        base = f"/restate/invocation/{target}/{{idempotencyKey}}"
        parameters = [*common, _parameter("idempotencyKeyPath")]
    return paths | _outcome_paths(service, handler, base, parameters)


def _in_scope(path: str, operation: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Derive the OpenAPI path and operation that make a call or send in a scope, with a limit
    key.
    """
    scoped = {
        **operation,
        "operationId": f"{operation['operationId']}InScope",
        "parameters": [_parameter("scope"), *operation["parameters"], _parameter("limitKey")],
    }
    return "/restate/scope/{scope}" + path.removeprefix("/restate"), {"post": scoped}


def _outcome_paths(
    service: Service, handler: Handler, base: str, parameters: list[dict[str, str]]
) -> dict[str, Any]:
    name = f"{service.name}/{handler.name}"
    unknown, generic = _response("InvocationNotFoundError"), _response("GenericError")
    attach = {"200": _output(handler), "404": unknown, "default": generic}
    not_ready = _response("InvocationNotReadyError")
    output = {"200": _output(handler), "404": unknown, "470": not_ready, "default": generic}
    return {
        f"{base}/attach": {
            "get": _operation(
                handler, "Attach", "Attach", f"Wait for the end of {name}", parameters, attach
            )
        },
        f"{base}/output": {
            "get": _operation(
                handler, "Output", "Get Output", f"The response of {name}", parameters, output
            )
        },
    }


def _invocation_paths() -> dict[str, Any]:
    """The OpenAPI paths about single invocations, such as `/restate/status/{invocationId}`."""
    paths: dict[str, Any] = {}
    unknown, generic = _response("InvocationNotFoundError"), _response("GenericError")
    for verb, name, tag in _QUESTIONS:
        found = _response("InvocationStatus") if verb == "status" else {"description": "Its result"}
        common = {"summary": tag, "tags": [tag]}
        responses = {"200": found, "404": unknown, "default": generic}
        if verb == "output":
            responses["470"] = _response("InvocationNotReadyError")
        paths[f"/restate/{verb}/{{invocationId}}"] = {
            "get": {
                **common,
                "operationId": name,
                "parameters": [_parameter("invocationId")],
                "responses": responses,
            }
        }
        paths[f"/restate/{verb}"] = {
            "post": {
                **common,
                "operationId": f"{name}ByTarget",
                "requestBody": {
                    "content": {_JSON: {"schema": _schema("RestateInvocationTarget")}},
                    "required": True,
                },
                "responses": responses,
            }
        }
    return paths


def _operation(
    handler: Handler,
    suffix: str,
    tag: str,
    description: str,
    parameters: list[dict[str, str]],
    responses: dict[str, Any],
    request_body: dict[str, Any] | None = None,
) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": handler.name + suffix,
        "summary": handler.name,
        "description": handler.documentation or description,
        "tags": [tag],
        "parameters": parameters,
        "responses": responses,
    }
    if request_body is not None:
        operation["requestBody"] = request_body
    return operation


def _request_body(handler: Handler) -> dict[str, Any] | None:
    content_type = input_content_type(handler.input)
    if content_type is None:
        return None
    media = {} if _input_schema(handler) is None else {"schema": _schema(_input_name(handler))}
    optional = any(isinstance(rule, NoBody) for rule in handler.input.rules)
    return {"content": {str(content_type): media}, "required": not optional}


def _output(handler: Handler) -> dict[str, Any]:
    if handler.output.content_type is None:
        return {"description": "No content"}
    has_schema = handler.output.json_schema is not None
    media = {"schema": _schema(_output_name(handler))} if has_schema else {}
    return {"description": "", "content": {handler.output.content_type: media}}


def _handler_schemas(handler: Handler) -> dict[str, Any]:
    schemas: dict[str, Any] = {}
    if _input_schema(handler) is not None:
        schemas[_input_name(handler)] = _input_schema(handler)
    if handler.output.json_schema is not None:
        schemas[_output_name(handler)] = handler.output.json_schema
    return {name: relocated(schema, _schema(name)["$ref"]) for name, schema in schemas.items()}


def _input_schema(handler: Handler) -> Any:
    bodies = (rule for rule in handler.input.rules if isinstance(rule, Body))
    body = next(bodies, None)
    return None if body is None else body.json_schema


def _input_name(handler: Handler) -> str:
    return f"{handler.name}Request"


def _output_name(handler: Handler) -> str:
    return f"{handler.name}Response"


def _schema(name: str) -> dict[str, str]:
    return {"$ref": f"#/components/schemas/{name}"}


def _parameter(name: str) -> dict[str, str]:
    return {"$ref": f"#/components/parameters/{name}"}


def _response(name: str) -> dict[str, str]:
    return {"$ref": f"#/components/responses/{name}"}


def _text_parameter(name: str, location: str, description: str) -> dict[str, Any]:
    return {
        "name": name,
        "in": location,
        "description": description,
        "required": location == "path",
        "schema": {"type": "string"},
    }


def _error_response(description: str) -> dict[str, Any]:
    return {
        "description": description,
        "content": {_JSON: {"schema": _schema("RestateError")}},
    }


_PARAMETERS: Final = {
    "key": _text_parameter("key", "path", "Key of the object or workflow"),
    "scope": _text_parameter("scope", "path", "Separates keys and limits, as of a tenant"),
    "limitKey": _text_parameter("x-restate-limit-key", "header", "One or two levels: team/ann"),
    "delay": _text_parameter("delay", "query", "Not before this has passed: 10s, PT1M"),
    "idempotencyKeyHeader": _text_parameter(
        "idempotency-key", "header", "Calls with the same key are one call"
    ),
    "invocationId": _text_parameter("invocationId", "path", "Id of the invocation"),
    "idempotencyKeyPath": _text_parameter(
        "idempotencyKey", "path", "The idempotency key that the call was made with"
    ),
}
_ERROR: Final = {
    "title": "RestateError",
    "description": "Why there is no response",
    "type": "object",
    "properties": {
        "code": {"type": "number", "title": "HTTP status"},
        "message": {"type": "string", "title": "Reason"},
        "metadata": {"type": "object", "additionalProperties": {"type": "string"}},
        "source": {
            "type": "string",
            "enum": ["ingress", "invocation"],
            "description": "Who raised it: the ingress refused the request, or the handler failed.",
        },
    },
    "required": ["message", "source"],
}
_TARGET: Final = {
    "title": "RestateInvocationTarget",
    "description": "What names an invocation",
    "oneOf": [
        {
            "type": "object",
            "properties": {"target": {"const": target}, **{n: {"type": "string"} for n in names}},
            "required": ["target", *(name for name in names if name not in ("key", "scope"))],
        }
        for target, names in (
            ("invocation", ("invocationId",)),
            ("idempotentInvocation", ("service", "key", "handler", "idempotencyKey", "scope")),
            ("workflow", ("workflowName", "workflowKey", "scope")),
        )
    ],
}
_RESPONSES: Final = {
    "InvocationStatus": {
        "description": "Invocation status",
        "content": {
            _JSON: {
                "schema": {
                    "title": "RestateInvocationStatus",
                    "type": "object",
                    "properties": {
                        "stage": {"type": "string", "enum": ["created", "started", "completed"]},
                        "error": {
                            "type": "object",
                            "description": "Why it failed, if it has",
                            "properties": {
                                "code": {"type": "number"},
                                "message": {"type": "string"},
                                "metadata": {
                                    "type": "object",
                                    "additionalProperties": {"type": "string"},
                                },
                            },
                            "required": ["code", "message"],
                        },
                    },
                    "required": ["stage"],
                }
            }
        },
    },
    "GenericError": _error_response("Error response"),
    "InvocationNotFoundError": _error_response("Invocation not found"),
    "InvocationNotReadyError": _error_response("Invocation has not ended yet"),
    "Send": {
        "description": "The call is accepted",
        "content": {
            _JSON: {
                "schema": {
                    "title": "RestateSendResponse",
                    "type": "object",
                    "properties": {
                        "invocationId": {"type": "string"},
                        "status": {"type": "string", "enum": ["Accepted", "PreviouslyAccepted"]},
                        "executionTime": {"type": "string", "format": "date-time"},
                    },
                    "required": ["invocationId", "status"],
                }
            }
        },
    },
}
