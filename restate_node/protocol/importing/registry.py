"""The deployments and services of Restate's server, and how they compare with this cluster's.

Both admin APIs have the same JSON. Driven by `tools.ctl.importing.deployments`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from restate_node.protocol.importing.seeds import release_of
from restate_node.types.execution.handler_durations import NAMES
from restate_node.types.execution.targets import TargetKind
from restate_node.types.texts.durations import parse_duration_ms

_KINDS: Final[dict[tuple[str, str | None], TargetKind]] = {
    ("Service", None): TargetKind.SERVICE,
    ("VirtualObject", "Exclusive"): TargetKind.OBJECT_EXCLUSIVE,
    ("VirtualObject", "Shared"): TargetKind.OBJECT_SHARED,
    ("Workflow", "Workflow"): TargetKind.WORKFLOW_RUN,
    ("Workflow", "Shared"): TargetKind.WORKFLOW_SHARED,
}
_PLAIN_REJECTIONS: Final = {
    "restate-sdk-java": (2, 12),
    "restate-sdk-python": (1, 6),
    "restate-sdk-rust": (0, 14),
    "restate-sdk-typescript": (1, 19),
}
"""Up to these releases, an SDK rejects a promise with only a code and a message."""
CUT_OFF_MS: Final = 30 * 60_000
"""How long the old server may be cut off from its services. Its default policy retries longer."""


class HandlerView(msgspec.Struct, frozen=True):
    name: str
    ty: str | None = None
    public: bool = True
    journal_retention: str | None = None
    retry_policy: dict[str, Any] = {}


class ServiceView(msgspec.Struct, frozen=True):
    name: str
    ty: str
    handlers: list[HandlerView]
    deployment_id: str = ""
    public: bool = True
    idempotency_retention: str | None = None
    workflow_completion_retention: str | None = None
    journal_retention: str | None = None
    inactivity_timeout: str | None = None
    abort_timeout: str | None = None
    retry_policy: dict[str, Any] = {}

    @property
    def keeps_journals(self) -> bool:
        own = (one.journal_retention or self.journal_retention for one in self.handlers)
        return all(map(_duration_ms, own))


class DeploymentView(msgspec.Struct, frozen=True):
    """A deployment with its services. Its headers are secrets, so it has no text form."""

    id: str
    services: list[ServiceView]
    created_at: str = ""
    uri: str | None = None
    arn: str | None = None
    assume_role_arn: str | None = None
    http_version: str | None = None
    additional_headers: dict[str, str] | None = None
    metadata: dict[str, str] | None = None
    auth: Any = None
    sdk_version: str | None = None

    def __repr__(self) -> str:
        return self.id

    @property
    def may_reject_with_metadata(self) -> bool:
        sdk, _, version = (self.sdk_version or "").partition("/")
        return not (0, 0) < release_of(version) <= _PLAIN_REJECTIONS.get(sdk, (0, 0))

    def registration(self, *, is_dry_run: bool) -> dict[str, Any]:
        """The body of `POST /deployments`. The old server has accepted any breaking change."""
        names = ("uri", "arn", "assume_role_arn", "additional_headers", "metadata", "auth")
        return {name: getattr(self, name) for name in names} | {
            "use_http_11": self.http_version == "HTTP/1.1",
            "breaking": True,
            "dry_run": is_dry_run,
        }


class SourceRegistry:
    """The old server's deployments, from the oldest, and the latest revision of each service."""

    def __init__(self, deployments: list[DeploymentView], services: list[ServiceView]) -> None:
        self.deployments = sorted(deployments, key=lambda one: (one.created_at, one.id))
        self.services = sorted(services, key=lambda one: one.name)
        self._kinds = {one.id: kinds_in(one.services) for one in deployments}
        self._latest = kinds_in(services)

    def kind_of(self, pinned: str | None, service: str, handler: str) -> TargetKind | None:
        """The kind of a handler, in the pinned deployment or else in the latest one."""
        kinds = self._latest if pinned is None else self._kinds.get(pinned, {})
        return kinds.get((service, handler))

    def has_plain_rejections(self, service: str) -> bool:
        """Whether no deployment of a workflow can give metadata to a rejected promise."""
        own = [one for one in self.deployments if any(s.name == service for s in one.services)]
        return bool(own) and not any(one.may_reject_with_metadata for one in own)

    def not_on_newest(self) -> list[str]:
        """The services whose calls would go elsewhere once all deployments are registered."""
        newest = {one.name: known.id for known in self.deployments for one in known.services}
        latest = {one.name: one.deployment_id for one in self.services}
        return sorted(name for name in newest | latest if newest.get(name) != latest.get(name))

    def with_short_retries(self) -> list[str]:
        """The services with a handler that a cut-off of `CUT_OFF_MS` would kill or pause."""
        known = (one for deployment in self.deployments for one in deployment.services)
        return sorted({s.name for s in known if any(_gives_up_soon(s, h) for h in s.handlers)})

    def summary(self) -> list[object]:
        """All that an import copies, except for secrets."""
        settings = [(one.name, one.public, _durations(one)) for one in self.services]
        return [[(one.id, one.uri, one.arn) for one in self.deployments], settings]


def kinds_in(services: Iterable[ServiceView]) -> dict[tuple[str, str], TargetKind | None]:
    """The kind of each handler, by the names of its service and itself."""
    return {
        (service.name, one.name): _KINDS.get((service.ty, one.ty))
        for service in services
        for one in service.handlers
    }


def changed_handlers(old: Iterable[ServiceView], new: Iterable[ServiceView]) -> list[str]:
    """The handlers that only one side has, or that have another kind."""
    return sorted({"/".join(name) for name, _ in kinds_in(old).items() ^ kinds_in(new).items()})


def settings_to_copy(old: ServiceView, new: ServiceView) -> dict[str, bool | str]:
    """The body of the `PATCH` that gives the new service the settings of the old one."""
    changes: dict[str, bool | str] = {} if old.public == new.public else {"public": old.public}
    present = _durations(new)
    return changes | {
        name: f"{value}ms" for name, value in _durations(old).items() if value != present[name]
    }


def differences(old: ServiceView, new: ServiceView) -> Iterator[str]:
    """The settings that differ although they were copied."""
    yield from settings_to_copy(old, new)
    is_public = {one.name: one.public for one in new.handlers}
    yield from (f"public of {h.name}" for h in old.handlers if h.public != is_public.get(h.name))


def retry_differences(old: ServiceView, new: ServiceView) -> list[str]:
    """The fields of the retry policy that differ. They come from the servers' configurations."""

    def value(service: ServiceView, name: str) -> object:
        found = service.retry_policy.get(name)
        return _duration_ms(found) if name.endswith("_interval") else found

    return [name for name in old.retry_policy if value(old, name) != value(new, name)]


def _gives_up_soon(service: ServiceView, handler: HandlerView) -> bool:
    own = {name: value for name, value in handler.retry_policy.items() if value is not None}
    policy = service.retry_policy | own
    if (attempts := policy.get("max_attempts")) is None:
        return False
    pause_ms, total_ms = _duration_ms(policy["initial_interval"]), 0
    pause_ms_max = _duration_ms(policy.get("max_interval")) or CUT_OFF_MS
    for _ in range(attempts - 1):
        if (total_ms := total_ms + max(pause_ms, 1)) >= CUT_OFF_MS:
            return False
        pause_ms = min(pause_ms * policy["exponentiation_factor"], pause_ms_max)
    return True


def _durations(service: ServiceView) -> dict[str, int]:
    return {name: _duration_ms(getattr(service, name)) for name in NAMES}


def _duration_ms(text: str | None) -> int:
    return parse_duration_ms(text) if text else 0
