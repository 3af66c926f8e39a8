"""Deployments, services and handlers as the admin API shows them.

A service is shown with the options that apply to it, defaults included; a handler with its own
options only. Both stay within this node's caps. Empty parts are left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

import msgspec

from restate_node.protocol.settings.changes import ByHand, by_hand
from restate_node.roles.admin.rest.view_types import (
    DeploymentView,
    DetailedDeploymentView,
    DetailedHttpDeployment,
    DetailedLambdaDeployment,
    HandlerRetryPolicy,
    HandlerView,
    HttpDeployment,
    LambdaDeployment,
    Note,
    PartialPreload,
    PreloadPolicy,
    RegistrationView,
    ServiceRetryPolicy,
    ServiceRevision,
    ServiceView,
    SetByHand,
)
from restate_node.types.cooperative import Steps, mapped
from restate_node.types.execution.handler_caps import HandlerCaps
from restate_node.types.execution.handler_durations import COMMON_NAMES, NAMES, first_durations
from restate_node.types.execution.schema import (
    Body,
    ContentPattern,
    Deployment,
    Handler,
    HandlerDefaults,
    InputRules,
    OutputRules,
    Overrides,
    ProtocolMode,
    RetryOverrides,
    Schema,
    Service,
    applied_durations,
)
from restate_node.types.execution.targets import ServiceType, TargetKind
from restate_node.types.options.retry import InvocationRetryOptions
from restate_node.types.texts.durations import parse_duration_ms, shown_duration_text
from restate_node.types.texts.timestamps import moment_text

_HANDLER_TYPES = {
    TargetKind.OBJECT_EXCLUSIVE: "Exclusive",
    TargetKind.OBJECT_SHARED: "Shared",
    TargetKind.WORKFLOW_RUN: "Workflow",
    TargetKind.WORKFLOW_SHARED: "Shared",
}
_COMMON_FIELDS: Final = tuple((name, f"{name}_ms") for name in COMMON_NAMES)
_WORKFLOW_RETENTION: Final = "workflow_completion_retention_ms"


def deployment_view(deployment: Deployment) -> DeploymentView:
    """A deployment with the names and revisions of its services."""
    view = LambdaDeployment if deployment.is_function else HttpDeployment
    services = [ServiceRevision(one.name, one.revision) for one in deployment.services.values()]
    return view(**_deployment(deployment), services=services)


def detailed_deployment_view(
    deployment: Deployment, defaults: HandlerDefaults
) -> Steps[DetailedDeploymentView]:
    """A deployment with full views of its services."""
    view = DetailedLambdaDeployment if deployment.is_function else DetailedHttpDeployment
    services = yield from service_views(_services_of(deployment), defaults)
    return view(**_deployment(deployment), services=services)


def registration_view(deployment: Deployment, defaults: HandlerDefaults) -> Steps[RegistrationView]:
    """The answer to a registration."""
    services = yield from service_views(_services_of(deployment), defaults)
    return RegistrationView(**_discovered(deployment), services=services)


def service_views(
    services: Iterable[tuple[Deployment, Service]],
    defaults: HandlerDefaults,
    schema: Schema | None = None,
) -> Steps[list[ServiceView]]:
    """Build the views of services, already encoded as JSON, so a response only copies them."""

    def encoded(known: tuple[Deployment, Service]) -> ServiceView:
        view = service_view(*known, defaults, schema)
        return cast("ServiceView", msgspec.Raw(msgspec.json.encode(view)))

    return mapped(encoded, services, lambda known, _: known[1].weight)


def _services_of(deployment: Deployment) -> list[tuple[Deployment, Service]]:
    return [(deployment, service) for service in deployment.services.values()]


def service_view(
    deployment: Deployment,
    service: Service,
    defaults: HandlerDefaults,
    schema: Schema | None = None,
) -> ServiceView:
    """One service with its handlers. With `schema`, also with what an operator has set."""
    decided = by_hand(schema, service.name) if schema else {}
    own, caps = service.overrides, defaults.caps
    asked = applied_durations(deployment, own, defaults)
    asked[_WORKFLOW_RETENTION] = _workflow_retention(service, asked[_WORKFLOW_RETENTION])
    applied = caps.capped_durations(asked)
    notes = _not_applied(deployment, own, "service") + _capped(caps, asked, own.retry)
    return ServiceView(
        name=service.name,
        ty=service.type.label,
        handlers=handler_views(deployment, service, caps),
        documentation=service.documentation,
        metadata=dict(service.metadata) or None,
        deployment_id=deployment.id,
        revision=service.revision,
        public=service.public,
        **_common_durations(applied),
        workflow_completion_retention=_text(applied[_WORKFLOW_RETENTION]),
        enable_lazy_state=bool(own.enable_lazy_state),
        state_preload_policy=_preload(own),
        retry_policy=_retry(caps.capped_policy(own.retry.apply(defaults.retry))),
        set_by_hand={name: _set_by_hand(name, one) for name, one in decided.items()} or None,
        info=notes or None,
    )


def handler_views(deployment: Deployment, service: Service, caps: HandlerCaps) -> list[HandlerView]:
    """All handlers of a service."""
    return [handler_view(deployment, service, known, caps) for known in service.handlers.values()]


def handler_view(
    deployment: Deployment, service: Service, handler: Handler, caps: HandlerCaps
) -> HandlerView:
    """One handler."""
    own = handler.overrides
    asked = first_durations(own)
    asked[_WORKFLOW_RETENTION] = None  # The service's view shows it.
    if deployment.mode is not ProtocolMode.BIDIRECTIONAL:
        asked["inactivity_timeout_ms"] = None
    notes = _not_applied(deployment, own, "handler") + _capped(caps, asked, own.retry)
    return HandlerView(
        name=handler.name,
        ty=_HANDLER_TYPES.get(handler.kind),
        documentation=handler.documentation,
        metadata=dict(handler.metadata) or None,
        **_common_durations(caps.capped_durations(asked)),
        enable_lazy_state=own.enable_lazy_state,
        state_preload_policy=_preload(own) if own.tells_preload else None,
        public=service.public and handler.public is not False,
        input_description=_describe_input(handler.input),
        output_description=_describe_output(handler.output),
        input_json_schema=_input_schema(handler.input),
        output_json_schema=handler.output.json_schema,
        retry_policy=_retry_overrides(own.retry, caps),
        info=notes or None,
    )


def _set_by_hand(name: str, values: ByHand) -> SetByHand:
    if name not in NAMES:
        return SetByHand(*values)
    return SetByHand(*(text and _text(parse_duration_ms(text)) for text in values))


def _discovered(deployment: Deployment) -> dict[str, Any]:
    return {
        "id": deployment.id,
        "min_protocol_version": deployment.protocol_version_min,
        "max_protocol_version": deployment.protocol_version_max,
        "sdk_version": deployment.sdk_version,
    }


def _deployment(deployment: Deployment) -> dict[str, Any]:
    return {
        **_discovered(deployment),
        **_address(deployment),
        "additional_headers": dict(deployment.additional_headers) or None,
        "metadata": dict(deployment.metadata) or None,
        "created_at": moment_text(deployment.created_at_ms),
    }


def _address(deployment: Deployment) -> dict[str, Any]:
    """The connection fields. Functions have no protocol mode: they always answer one request."""
    if not deployment.is_function:
        return {
            "uri": deployment.uri,
            "protocol_type": deployment.mode.value,
            "http_version": deployment.http_version.value,
        }
    compression = deployment.compression
    return {
        "arn": deployment.uri,
        "assume_role_arn": deployment.assume_role_arn,
        "compression": None if compression is None else compression.value,
    }


def _common_durations(durations: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the durations that every handler has to the names and texts that views use."""
    return {name: _text(durations[field]) for name, field in _COMMON_FIELDS}


def _workflow_retention(service: Service, of_service_ms: int) -> int | None:
    """The retention of a workflow: that of its run handler if set, else that of its service."""
    if service.type is not ServiceType.WORKFLOW:
        return None
    run = next(
        (known for known in service.handlers.values() if known.kind is TargetKind.WORKFLOW_RUN),
        None,
    )
    own = None if run is None else run.overrides.workflow_completion_retention_ms
    return of_service_ms if own is None else own


def _not_applied(deployment: Deployment, own: Overrides, noun: str) -> list[Note]:
    """A note for an option that the deployment cannot support."""
    timeout_ms = own.inactivity_timeout_ms
    if timeout_ms is None or deployment.mode is ProtocolMode.BIDIRECTIONAL:
        return []
    message = (
        f"The configured inactivity_timeout {shown_duration_text(timeout_ms)} will not be "
        f"applied because the {noun} is exposed in Request/Response mode."
    )
    return [Note("RT0021", message)]


def _capped(caps: HandlerCaps, asked: Mapping[str, Any], retry: RetryOverrides) -> list[Note]:
    """A note for each option value that the node's caps lower."""
    lowered = [
        (name, _text(asked[f"{name}_ms"]), f"max-{name.replace('_', '-')}")
        for name in caps.exceeded_by(asked)
    ]
    if (attempts := retry.attempts_max) and caps.capped_attempts(attempts) != attempts:
        lowered.append(("max_attempts", str(attempts), "max-retry-policy-max-attempts"))
    return [
        Note("RT0022", f"The node's option {key} lowers {name}, which would be {value}.")
        for name, value, key in lowered
    ]


def _preload(own: Overrides) -> PreloadPolicy:
    return "All" if own.preload is None else PartialPreload(list(own.preload))


def _retry(policy: InvocationRetryOptions) -> ServiceRetryPolicy:
    return ServiceRetryPolicy(
        initial_interval=shown_duration_text(policy.initial_interval_ms),
        exponentiation_factor=policy.exponentiation_factor,
        max_attempts=policy.attempts_max,
        max_interval=shown_duration_text(policy.interval_max_ms),
        on_max_attempts=policy.on_attempts_max.value.title(),
    )


def _retry_overrides(retry: RetryOverrides, caps: HandlerCaps) -> HandlerRetryPolicy:
    kind = retry.on_attempts_max
    return HandlerRetryPolicy(
        initial_interval=_text(retry.initial_interval_ms),
        exponentiation_factor=retry.exponentiation_factor,
        max_attempts=caps.capped_attempts(retry.attempts_max),
        max_interval=_text(retry.interval_max_ms),
        on_max_attempts=None if kind is None else kind.value.title(),
    )


def _describe_input(rules: InputRules) -> str:
    bodies = [rule for rule in rules.rules if isinstance(rule, Body)]
    if not bodies:
        return "none"
    return _describe(", ".join(str(body.content) for body in bodies), bodies[0].json_schema)


def _describe_output(rules: OutputRules) -> str:
    if rules.content_type is None:
        return "none"
    if rules.even_if_empty:
        return f"optional {rules.content_type}"
    return _describe(rules.content_type, rules.json_schema)


def _describe(content_type: str, json_schema: Any) -> str:
    match json_schema:
        case {"type": str(kind)}:
            return f"JSON {kind}"
        case _:
            return content_type


def _input_schema(rules: InputRules) -> Any:
    body = _body_of(rules)
    return None if body is None else body.json_schema


def _body_of(rules: InputRules) -> Body | None:
    return next((rule for rule in rules.rules if isinstance(rule, Body)), None)


def input_content_type(rules: InputRules) -> ContentPattern | None:
    """The content type that a client would send; None for no body."""
    body = _body_of(rules)
    return None if body is None else body.content


def _text(duration_ms: int | None) -> str | None:
    return None if duration_ms is None else shown_duration_text(duration_ms)
