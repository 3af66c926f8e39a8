"""The JSON of deployments, services and handlers in answers of the admin API.

`rest.views` fills these types, and `/openapi` publishes their schemas. An optional field without a
value is left out.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal, TypeAlias

import msgspec

from restate_node.types.execution.handler_durations import COMMON_NAMES, with_durations

DurationText: TypeAlias = Annotated[str, msgspec.Meta(description="A duration, such as 1h 30m")]
_OnMaxAttempts: TypeAlias = Annotated[str, msgspec.Meta(description="Pause or Kill")]


class _View(msgspec.Struct, omit_defaults=True):
    """Base of all views."""


class Note(_View):
    """Explains why an option has no effect."""

    code: str
    message: str


class PartialPreload(_View, rename="pascal"):
    """Only these state entries are sent at the start of an attempt."""

    partial: list[str]


PreloadPolicy: TypeAlias = Literal["All"] | PartialPreload


class ServiceRetryPolicy(_View, kw_only=True):
    """How failed attempts are retried. `max_attempts` null means without end."""

    initial_interval: DurationText
    exponentiation_factor: float
    max_attempts: int | None
    max_interval: DurationText
    on_max_attempts: _OnMaxAttempts


class HandlerRetryPolicy(_View, kw_only=True):
    """What a handler changes in the retry policy of its service."""

    initial_interval: DurationText | None = None
    exponentiation_factor: float | None = None
    max_attempts: int | None
    max_interval: DurationText | None = None
    on_max_attempts: _OnMaxAttempts | None = None


@with_durations(DurationText, COMMON_NAMES)
class HandlerView(_View, kw_only=True):
    """A handler with its own options. It inherits the others from its service."""

    name: str
    ty: Annotated[str, msgspec.Meta(description="Exclusive, Shared or Workflow")] | None = None
    documentation: str | None = None
    metadata: dict[str, str] | None = None
    enable_lazy_state: bool | None = None
    state_preload_policy: PreloadPolicy | None = None
    public: bool
    input_description: str
    output_description: str
    input_json_schema: Any = None
    output_json_schema: Any = None
    retry_policy: HandlerRetryPolicy
    info: list[Note] | None = None


class SetByHand(_View):
    """An operator's value, and the one that the code declares. Null: it has none."""

    value: str | None
    declared: str | None


@with_durations(DurationText, COMMON_NAMES, are_required=True)
class ServiceView(_View, kw_only=True):
    """A service with its handlers, and all options that apply to it."""

    name: str
    ty: Annotated[str, msgspec.Meta(description="Service, VirtualObject or Workflow")]
    handlers: list[HandlerView]
    documentation: str | None = None
    metadata: dict[str, str] | None = None
    deployment_id: str
    revision: int
    public: bool
    workflow_completion_retention: DurationText | None = None
    enable_lazy_state: bool
    state_preload_policy: PreloadPolicy
    retry_policy: ServiceRetryPolicy
    set_by_hand: dict[str, SetByHand] | None = None
    info: list[Note] | None = None


class ServiceRevision(_View):
    """Names one revision of a service."""

    name: str
    revision: int


class _DiscoveryInfo(_View, kw_only=True):
    id: str
    min_protocol_version: int
    max_protocol_version: int
    sdk_version: str | None = None


class RegistrationView(_DiscoveryInfo, kw_only=True):
    """What a registration found at the address."""

    services: list[ServiceView]
    message: str | None = None
    differences: list[str] | None = None
    changed_settings: list[str] | None = None


class _Deployment(_DiscoveryInfo, kw_only=True):
    additional_headers: dict[str, str] | None = None
    metadata: dict[str, str] | None = None
    created_at: str


class _HttpFields(_Deployment, kw_only=True, tag="http"):
    uri: str
    protocol_type: str
    http_version: str


class _LambdaFields(_Deployment, kw_only=True, tag="lambda"):
    arn: str
    assume_role_arn: str | None = None
    compression: str | None = None


class HttpDeployment(_HttpFields, kw_only=True):
    """A deployment at a URI, with the names of its services."""

    services: list[ServiceRevision]


class LambdaDeployment(_LambdaFields, kw_only=True):
    """A function on AWS Lambda, with the names of its services."""

    services: list[ServiceRevision]


class DetailedHttpDeployment(_HttpFields, kw_only=True):
    """A deployment at a URI, with its services."""

    services: list[ServiceView]
    changed_settings: list[str] | None = None


class DetailedLambdaDeployment(_LambdaFields, kw_only=True):
    """A function on AWS Lambda, with its services."""

    services: list[ServiceView]
    changed_settings: list[str] | None = None


DeploymentView: TypeAlias = HttpDeployment | LambdaDeployment
DetailedDeploymentView: TypeAlias = DetailedHttpDeployment | DetailedLambdaDeployment
