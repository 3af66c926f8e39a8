"""What needs each deployment, and which can be removed."""

from __future__ import annotations

from collections import Counter

from restate_node.roles.admin.replay.checks import Checks
from restate_node.runtime.service_addresses import without_credentials
from restate_node.types.execution.replay_documents import DeploymentUse, DeploymentUses
from restate_node.types.execution.schema import Deployment


async def deployment_uses(checks: Checks) -> DeploymentUses:
    """What uses each deployment. Raises Unanswered."""
    schema = checks.schema.value
    pinned, waiting = Counter[str](), Counter[str]()
    for (service, _, deployment), count in (await checks.stored.count_open()).items():
        if deployment is None:
            waiting[service] += count
        else:
            pinned[deployment] += count
    views = checks.schedules.all()
    scheduled = Counter([one.target.split("/")[0] async for one in views if one.status != "ended"])

    def use_of(known: Deployment) -> DeploymentUse:
        latest = [
            name for name in sorted(known.services) if schema.latest_deployment(name) is known
        ]
        return DeploymentUse(
            known.id,
            without_credentials(known.uri),
            latest,
            pinned[known.id],
            waiting=sum(waiting[name] for name in latest),
            schedules=sum(scheduled[name] for name in latest),
            removable=not latest and not pinned[known.id],
        )

    by_age = sorted(schema.deployments.values(), key=lambda one: (one.created_at_ms, one.id))
    return DeploymentUses([use_of(known) for known in by_age])
