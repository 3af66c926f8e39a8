"""The description of a deployment: the answer to `GET /discover`.

    content-type: application/vnd.restate.endpointmanifest.v4+json
    {"protocolMode": "BIDI_STREAM", "minProtocolVersion": 5, "maxProtocolVersion": 7, "services": [
      {"name": "Counter", "ty": "VIRTUAL_OBJECT", "handlers": [
        {"name": "add", "ty": "EXCLUSIVE", "input": {…}, "output": {…}}]}]}

Version 2 added metadata, 3 time-outs and retentions, 4 retry policies, 5 the state keys that are
sent with a call. All are read by one shape: what a version does not have is left out. Durations are
milliseconds.

Existing deployments must stay registrable. So this module accepts everything that the published
schema allows and Restate accepts: unknown fields are ignored, numbers and depths beyond our limits
become the limit, and of two services or handlers with one name the last counts.

For any answer of an SDK, the result is a manifest, or a BadManifest with a text for the user who
registers the deployment.
"""

from __future__ import annotations

import dataclasses
import re
from dataclasses import dataclass
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec

from restate_node.types.cooperative import Steps, at_once, mapped
from restate_node.types.execution.handler_durations import (
    COMMON_NAMES,
    read_durations,
    with_durations,
)
from restate_node.types.execution.schema import (
    Body,
    Compression,
    ContentPattern,
    Handler,
    InputRules,
    NoBody,
    OutputRules,
    Overrides,
    ProtocolMode,
    RetryOverrides,
    Service,
)
from restate_node.types.execution.targets import ServiceType, TargetKind
from restate_node.types.options.choices import OnAttemptsExhausted
from restate_node.types.texts.json_depth import decode_at_any_depth, pruned

VERSION_MIN: Final = 1
VERSION_MAX: Final = 5
ACCEPT: Final = ", ".join(
    f"application/vnd.restate.endpointmanifest.v{version}+json"
    for version in range(VERSION_MIN, VERSION_MAX + 1)
)
"""The manifest versions to request. An SDK answers with the highest that it supports."""

SERVICES_MAX: Final = 10_000
HANDLERS_MAX: Final = 10_000
"""The maximum number of handlers in one service."""
LEVELS_MAX: Final = 100
"""The deepest nesting of a service's description. Deeper parts of a JSON schema allow any value."""
_LEVELS_AROUND_SERVICE: Final = 2

_CONTENT_TYPE = re.compile(r"application/vnd\.restate\.endpointmanifest\.v([0-9]{1,3})\+json")
_MEDIA_RANGE = re.compile(
    r"\s*([!#$%&'*+.^_`|~0-9A-Za-z-]+)/([!#$%&'*+.^_`|~0-9A-Za-z-]+)\s*"
    r"""(?:;(?:"[^"]*"|[^",])*)?(?:,|$)"""
)
"""One item of a list as in the header `Accept`. Its parameters are ignored."""

_ServiceName = Annotated[str, msgspec.Meta(pattern=r"^([a-zA-Z]|_[a-zA-Z0-9])[a-zA-Z0-9._-]*\Z")]
_HandlerName = Annotated[str, msgspec.Meta(pattern=r"^([a-zA-Z]|_[a-zA-Z0-9])[a-zA-Z0-9_]*\Z")]
_Count = Annotated[int, msgspec.Meta(ge=0)]
DURATION_MS_MAX: Final = 1 << 53
ATTEMPTS_MAX: Final = (1 << 32) - 1
_ProtocolVersion = Annotated[int, msgspec.Meta(ge=1, le=(1 << 31) - 1)]
_Words = dict[str, str]
_Shape = TypeVar("_Shape")


_KINDS: Final = {
    # Generated code of the Java and Kotlin SDKs gives this type to all handlers without a key.
    (ServiceType.SERVICE, "SHARED"): TargetKind.SERVICE,
    (ServiceType.VIRTUAL_OBJECT, "EXCLUSIVE"): TargetKind.OBJECT_EXCLUSIVE,
    (ServiceType.VIRTUAL_OBJECT, "SHARED"): TargetKind.OBJECT_SHARED,
    (ServiceType.WORKFLOW, "WORKFLOW"): TargetKind.WORKFLOW_RUN,
    (ServiceType.WORKFLOW, "SHARED"): TargetKind.WORKFLOW_SHARED,
}


class BadManifest(Exception):
    """The answer is not a manifest that can be registered. The message says why."""


class _Input(msgspec.Struct, rename="camel"):
    required: bool | None = None
    content_type: str | None = None
    json_schema: Any = None


class _Output(msgspec.Struct, rename="camel"):
    content_type: str | None = None
    set_content_type_if_empty: bool | None = None
    json_schema: Any = None


@with_durations(_Count, COMMON_NAMES)
class _CommonOptions(msgspec.Struct, rename="camel", kw_only=True):
    """The options that services and handlers have in common."""

    documentation: str | None = None
    metadata: _Words | None = None
    enable_lazy_state: bool | None = None
    eager_state_keys_whitelist: list[str] | None = None
    ingress_private: bool | None = None
    retry_policy_initial_interval: _Count | None = None
    retry_policy_max_interval: _Count | None = None
    retry_policy_max_attempts: _Count | None = None
    retry_policy_exponentiation_factor: float | None = None
    retry_policy_on_max_attempts: Literal["PAUSE", "KILL"] | None = None


class _Handler(_CommonOptions, rename="camel", kw_only=True):
    name: _HandlerName
    ty: Literal["WORKFLOW", "EXCLUSIVE", "SHARED"] | None = None
    input: _Input | None = None
    output: _Output | None = None
    workflow_completion_retention: _Count | None = None


class _Service(_CommonOptions, rename="camel", kw_only=True):
    name: _ServiceName
    ty: Literal["SERVICE", "VIRTUAL_OBJECT", "WORKFLOW"]
    handlers: list[_Handler]


class _Manifest(msgspec.Struct, rename="camel"):
    min_protocol_version: _ProtocolVersion
    max_protocol_version: _ProtocolVersion
    services: list[msgspec.Raw]
    protocol_mode: Literal["BIDI_STREAM", "REQUEST_RESPONSE"] | None = None
    lambda_compression: str | None = None


@dataclass(frozen=True, slots=True)
class Manifest:
    """A deployment, as it describes itself. Services have no revision yet."""

    mode: ProtocolMode
    protocol_version_min: int
    protocol_version_max: int
    services: tuple[Service, ...]
    compression: Compression | None = None
    """The compression that the SDK accepts when it runs as a function on AWS Lambda."""


def parse_manifest(content_type: str | None, body: bytes) -> Manifest:
    """Parse and check the answer to a discovery. Raises BadManifest."""
    return at_once(parse_manifest_in_steps(content_type, body))


def parse_manifest_in_steps(content_type: str | None, body: bytes) -> Steps[Manifest]:
    """Parse a manifest like `parse_manifest`, in steps between which the loop may run."""
    _check_content_type(content_type)
    return (yield from _build(_decode(body, _Manifest, "the endpoint manifest")))


def _decode(text: bytes, shape: type[_Shape], what: str) -> _Shape:
    try:
        return decode_at_any_depth(text, shape, _LEVELS_AROUND_SERVICE + LEVELS_MAX)
    except (msgspec.MsgspecError, RecursionError, UnicodeError) as error:
        raise BadManifest(f"{what} cannot be read: {error}") from None


def _check_content_type(content_type: str | None) -> None:
    found = _CONTENT_TYPE.fullmatch((content_type or "").partition(";")[0].strip().lower())
    if found is None:
        raise BadManifest(
            f"the answer has content-type {content_type!r} instead of that of an endpoint "
            "manifest: is the address that of a Restate SDK?"
        )
    if not VERSION_MIN <= int(found[1]) <= VERSION_MAX:
        raise BadManifest(
            f"endpoint manifest version {found[1]} is not among those asked for, "
            f"{VERSION_MIN} to {VERSION_MAX}"
        )


def _build(shape: _Manifest) -> Steps[Manifest]:
    if shape.protocol_mode is None:
        raise BadManifest("missing protocol mode")
    least, most = shape.min_protocol_version, shape.max_protocol_version
    if least > most:
        raise BadManifest(
            "Expected min protocol version to be <= max protocol version. Received min protocol "
            f"version '{least}', max protocol version '{most}'"
        )
    if len(shape.services) > SERVICES_MAX:
        raise BadManifest(
            f"{len(shape.services)} services; at most {SERVICES_MAX} are possible: "
            "divide them among several deployments"
        )
    numbered = enumerate(shape.services, 1)
    listed = yield from mapped(_parse_service, numbered, lambda _, service: service.weight)
    services = {service.name: service for service in listed}
    bidirectional = shape.protocol_mode == "BIDI_STREAM"
    mode = ProtocolMode.BIDIRECTIONAL if bidirectional else ProtocolMode.REQUEST_RESPONSE
    # Compression is optional, so an unsupported one counts as none.
    compression = Compression.ZSTD if shape.lambda_compression == "zstd" else None
    return Manifest(mode, least, most, tuple(services.values()), compression)


def _parse_service(numbered: tuple[int, msgspec.Raw]) -> Service:
    number, text = numbered
    what = f"service {number} of the endpoint manifest"
    shape = _decode(pruned(bytes(text), LEVELS_MAX), _Service, what)
    if len(shape.handlers) > HANDLERS_MAX:
        raise BadManifest(
            f"service {shape.name} has more than {HANDLERS_MAX} handlers: "
            "divide them among several services"
        )
    kind = ServiceType(shape.ty.lower())
    default_kind = _default_kind(kind, shape.handlers)
    handlers = {
        handler.name: _build_handler(kind, default_kind, shape.name, handler)
        for handler in shape.handlers
    }
    service = Service(
        name=shape.name,
        type=kind,
        revision=0,
        public=not shape.ingress_private,
        declared_public=None if shape.ingress_private is None else not shape.ingress_private,
        handlers=handlers,
        documentation=shape.documentation,
        metadata=shape.metadata or {},
        overrides=_overrides(shape),
    )
    return dataclasses.replace(service, declared=service.setting_values())


def _build_handler(
    service: ServiceType, default_kind: TargetKind, service_name: str, shape: _Handler
) -> Handler:
    kind = default_kind if shape.ty is None else _KINDS.get((service, shape.ty))
    if kind is None:
        raise BadManifest(
            f"handler {service_name}/{shape.name} is {shape.ty}, which a {service.label} cannot "
            "have"
        )
    overrides = _overrides(shape)
    if (
        overrides.workflow_completion_retention_ms is not None
        and kind is not TargetKind.WORKFLOW_RUN
    ):
        text = (
            f"{shape.name} sets the workflow_completion_retention, but it's not a WORKFLOW handler"
        )
        raise BadManifest(text)
    if overrides.idempotency_retention_ms is not None and kind is TargetKind.WORKFLOW_RUN:
        text = f"{shape.name} sets the idempotency_retention, but it's a WORKFLOW handler"
        raise BadManifest(text)
    return Handler(
        name=shape.name,
        kind=kind,
        public=None if shape.ingress_private is None else not shape.ingress_private,
        input=_input(shape),
        output=_output(shape),
        documentation=shape.documentation,
        metadata=shape.metadata or {},
        overrides=overrides,
    )


def _default_kind(service: ServiceType, handlers: list[_Handler]) -> TargetKind:
    """The kind of handlers without a type. In a workflow, the manifest schema makes them run
    handlers. But if another handler is declared as the run, Restate treats them as shared.
    """
    match service:
        case ServiceType.SERVICE:
            return TargetKind.SERVICE
        case ServiceType.VIRTUAL_OBJECT:
            return TargetKind.OBJECT_EXCLUSIVE
        case ServiceType.WORKFLOW:
            names_run = any(handler.ty == "WORKFLOW" for handler in handlers)
            return TargetKind.WORKFLOW_SHARED if names_run else TargetKind.WORKFLOW_RUN


def _input(shape: _Handler) -> InputRules:
    """The input rules of a handler.

    Without a description, any input is accepted. Without a content type, there is no body.
    """
    if shape.input is None:
        return InputRules()
    declared = shape.input
    if declared.content_type is None:
        return InputRules((Body(ContentPattern()),) if declared.required else (NoBody(),))
    bodies = tuple(
        Body(pattern, declared.json_schema)
        for pattern in _patterns(shape.name, declared.content_type)
    )
    return InputRules(bodies if declared.required else (NoBody(), *bodies))


def _patterns(handler: str, content_type: str) -> list[ContentPattern]:
    """The accepted content types. Usually one, but the field may list several, like `Accept`."""
    patterns: list[ContentPattern] = []
    position = 0
    while position < len(content_type) or not patterns:
        found = _MEDIA_RANGE.match(content_type, position)
        if found is None or (found[1] == "*" and found[2] != "*"):
            raise BadManifest(
                f"the handler '{handler}' input content-type is not valid: '{content_type}' is no "
                "type such as application/json, text/* or */*"
            )
        patterns.append(ContentPattern(found[1].lower(), found[2].lower()))
        position = found.end()
    return patterns


def _output(shape: _Handler) -> OutputRules:
    if shape.output is None:
        return OutputRules()
    declared = shape.output
    if declared.content_type is None:
        return OutputRules(None)
    if not declared.content_type.isascii() or not declared.content_type.isprintable():
        raise BadManifest(f"the handler '{shape.name}' output content-type is not valid")
    return OutputRules(
        declared.content_type, bool(declared.set_content_type_if_empty), declared.json_schema
    )


def _overrides(shape: _CommonOptions) -> Overrides:
    word = shape.retry_policy_on_max_attempts
    attempts = shape.retry_policy_max_attempts
    return Overrides(
        **read_durations(lambda name: _duration_ms(getattr(shape, name, None))),
        enable_lazy_state=shape.enable_lazy_state,
        eager_state_keys=tuple(shape.eager_state_keys_whitelist or ()),
        retry=RetryOverrides(
            initial_interval_ms=_duration_ms(shape.retry_policy_initial_interval),
            exponentiation_factor=shape.retry_policy_exponentiation_factor,
            # The first attempt is made in any case.
            attempts_max=None if attempts is None else min(max(attempts, 1), ATTEMPTS_MAX),
            interval_max_ms=_duration_ms(shape.retry_policy_max_interval),
            on_attempts_max=None if word is None else OnAttemptsExhausted(word.lower()),
        ),
    )


def _duration_ms(declared: int | None) -> int | None:
    """Convert a declared duration. SDKs write "unlimited" as the largest number that they have."""
    return None if declared is None else min(declared, DURATION_MS_MAX)
