"""Registers the old server's deployments in this cluster, and copies its settings and rules.

Drives `protocol.importing.registry`. Functions raise CtlError.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import msgspec

from restate_node.protocol.importing.refusals import Cause, Refusals
from restate_node.protocol.importing.registry import (
    DeploymentView,
    ServiceView,
    SourceRegistry,
    changed_handlers,
    differences,
    retry_differences,
    settings_to_copy,
)
from restate_node.protocol.limits.rule_book import PutRule
from restate_node.tools.ctl.client.admin_api import Refused, call_admin_api, path_of
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.importing.source import Endpoint

TIMEOUT_MS: Final = 120_000


class _Listed(msgspec.Struct):
    id: str


class _DeploymentList(msgspec.Struct):
    deployments: list[_Listed]


def read_rules(admin: Endpoint, refusals: Refusals) -> list[dict[str, Any]]:
    """The old server's rules, as the body of `PUT /limits/rules`."""
    query = "SELECT pattern, concurrency, description, disabled FROM sys_rules ORDER BY pattern"
    rules: list[dict[str, Any]] = [
        {"pattern": pattern, "limits": {"concurrency": most}, "description": text, "disabled": off}
        for pattern, most, text, off in admin.rows(query)
    ]
    for rule in rules:
        try:
            msgspec.convert(rule, PutRule)
        except msgspec.ValidationError as error:
            refusals.add(Cause.RULE, rule["pattern"], str(error))
    return rules


async def registered_ids(cluster: ClusterClient) -> list[str]:
    """The deployments of this cluster."""
    listed = await call_admin_api(cluster, "GET /deployments", None, _DeploymentList)
    return [one.id for one in listed.deployments]


async def rehearse(
    cluster: ClusterClient, registry: SourceRegistry, pinned: Collection[str], refusals: Refusals
) -> tuple[list[DeploymentView], list[str]]:
    """Discover each deployment from this cluster. Returns those to register, and notes.

    `pinned` are the deployments of open invocations.
    """
    for name in registry.not_on_newest():
        refusals.add(Cause.NOT_NEWEST, name)
    needed = {one.deployment_id for one in registry.services}.union(pinned)
    usable, notes = list[DeploymentView](), list[str]()
    for old in registry.deployments:
        try:
            new = await _register(cluster, old, is_dry_run=True)
            cause, detail = (
                Cause.CHANGED_CODE,
                ", ".join(changed_handlers(old.services, new.services)),
            )
        except Refused as error:
            if error.status in (401, 403):
                raise
            new, cause, detail = old, Cause.UNREACHABLE, str(error)
        if not detail:
            usable.append(old)
            notes += _retry_notes(registry, old.id, new.services)
        elif old.id in needed:
            refusals.add(cause, old.id, detail)
        else:
            notes.append(f"{old.id} is left out: no call needs it, and it does not fit: {detail}")
    return usable, notes


async def copy_registry(
    cluster: ClusterClient,
    deployments: list[DeploymentView],
    services: list[ServiceView],
    rules: list[dict[str, Any]],
) -> dict[str, str]:
    """Register the deployments from the oldest, and return the new id of each.

    An interrupted run may have registered some. They are removed first, so the order is right.
    """
    for leftover in await registered_ids(cluster):
        await call_admin_api(cluster, f"DELETE /deployments/{leftover}?force=true", None, object)
    ids = {old.id: (await _register(cluster, old, is_dry_run=False)).id for old in deployments}
    if len(set(ids.values())) < len(ids):
        raise CtlError("two deployments have one address: set the old `deployment-routing-headers`")
    for old in services:
        path = path_of("/services/{}", old.name)
        new = await call_admin_api(cluster, f"GET {path}", None, ServiceView)
        if changes := settings_to_copy(old, new):
            new = await call_admin_api(cluster, f"PATCH {path}", changes, ServiceView)
        if left := ", ".join(differences(old, new)):
            raise CtlError(
                f"{old.name} cannot get these settings of the old server: {left}. Raise this "
                "cluster's caps, or declare the settings in the service's code"
            )
    if rules:
        await call_admin_api(cluster, "PUT /limits/rules", rules, object, TIMEOUT_MS)
    return ids


async def _register(
    cluster: ClusterClient, old: DeploymentView, *, is_dry_run: bool
) -> DeploymentView:
    body = old.registration(is_dry_run=is_dry_run)
    return await call_admin_api(cluster, "POST /deployments", body, DeploymentView, TIMEOUT_MS)


def _retry_notes(registry: SourceRegistry, deployment: str, found: list[ServiceView]) -> list[str]:
    latest = {one.name: one for one in registry.services if one.deployment_id == deployment}
    return [
        f"{new.name} has another retry policy here ({', '.join(names)}): copy the old server's "
        "default-retry-policy into the configuration"
        for new in found
        if new.name in latest and (names := retry_differences(latest[new.name], new))
    ]
