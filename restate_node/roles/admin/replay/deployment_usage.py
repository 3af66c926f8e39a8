"""Finds the services, invocations and schedules that need each deployment, and the deployments that
can be removed.
"""

from __future__ import annotations

from collections import Counter

from restate_node.roles.admin.replay.checks import ReplayChecker
from restate_node.runtime.service_addresses import without_credentials
from restate_node.types.execution.invocation_filters import literal, literals
from restate_node.types.execution.replay_models import DeploymentUsage, DeploymentUsageList
from restate_node.types.execution.schema import Deployment, Schema


async def deployment_uses(checks: ReplayChecker) -> DeploymentUsageList:
    """The services, invocations and schedules that use each deployment. Raises LeaderTimeout."""
    schema = checks.schema.value
    pinned, waiting, scheduled = Counter[str](), Counter[str](), Counter[str]()
    # Read first: an attempt that is pinned between the two reads must be in one of them.
    attempts = await checks.stored.count_unpinned_attempts()
    for (service, handler, deployment), count in (await checks.stored.count_open()).items():
        if deployment is not None:
            pinned[deployment] += count
        elif target := schema.deployment_for(service, handler):
            waiting[target.id] += count
    for (service, handler, id), count in attempts.items():
        # It needs both deployments: this one now, and that of its handler if the attempt fails.
        if (target := schema.deployment_for(service, handler)) is None or target.id != id:
            waiting[id] += count
    async for view in checks.schedules.all():
        service, *_, handler = view.target.split("/")
        if view.status != "ended" and (target := schema.deployment_for(service, handler)):
            scheduled[target.id] += 1

    def use_of(known: Deployment) -> DeploymentUsage:
        latest = [
            name for name in sorted(known.services) if schema.latest_deployment(name) is known
        ]
        return DeploymentUsage(
            known.id,
            without_credentials(known.uri),
            latest,
            pinned[known.id],
            waiting[known.id],
            scheduled[known.id],
            removable=not (latest or pinned[known.id] or waiting[known.id] or scheduled[known.id]),
        )

    by_age = sorted(schema.deployments.values(), key=lambda one: (one.created_at_ms, one.id))
    return DeploymentUsageList([use_of(known) for known in by_age])


def usage_sql(schema: Schema, id: str) -> str:
    """The condition on `sys_invocation` for the invocations of a deployment.

    Its unfinished ones are those that `deployment_uses` counts as pinned or waiting.
    """
    known = schema.deployments.get(id)
    names = set(known.services if known else ())
    latest = [name for name in names if schema.latest_deployment(name) is known]
    older = {
        f"{name}/{handler}": code.id
        for one in schema.deployments.values()
        for name in names & one.services.keys()
        for handler in one.services[name].handlers
        if (code := schema.deployment_for(name, handler))
        and code is not schema.latest_deployment(name)
    }
    kept = [target for target, code_id in older.items() if code_id == id]
    target = "concat(target_service_name, '/', target_handler_name)"
    # The index answers the first line. The lists begin with '', because SQL has no empty one.
    return f"""(pinned_deployment_id = {literal(id)} or status <> 'completed')
        and coalesce(pinned_deployment_id = {literal(id)},
            status = 'running' and last_attempt_deployment_id = {literal(id)}
            or {target} in {literals(["", *sorted(kept)])}
            or target_service_name in {literals(["", *sorted(latest)])}
                and {target} not in {literals(["", *sorted(older)])})"""
