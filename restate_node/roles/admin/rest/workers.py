"""The workers that dial in.

GET  /workers        those of all nodes, and the versions of their applications
POST /workers/use    choose the current version of an application
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from restate_node.protocol.workers.releases import applications, served_elsewhere, use
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.rest.deployments import changing
from restate_node.roles.admin.rest.exchange import json_response, read
from restate_node.roles.admin.rest.guard import audit
from restate_node.roles.admin.rest.paths import serves
from restate_node.roles.admin.sql.sources import Restriction, RowSource
from restate_node.types.cluster.access import AccessRole
from restate_node.types.cluster_tables import WORKERS
from restate_node.types.workers.worker_documents import (
    ListedVersion,
    ListedWorker,
    ListedWorkers,
    UsedVersion,
    UseVersion,
)
from restate_node.workers.pool import WorkerPool


class WorkerRoutes:
    """The handlers, one method each. `rows` has the table `workers`."""

    def __init__(self, rows: RowSource, pool: WorkerPool, registry: SchemaRegistry) -> None:
        self._rows = rows
        self._pool = pool
        self._registry = registry

    @serves("GET /workers", {200: ListedWorkers}, role=AccessRole.READ)
    async def list_workers(self, _: Request) -> Response:
        """List the workers of all nodes, and the versions of their applications."""
        scan, workers = self._rows.open(WORKERS, Restriction()), list[ListedWorker]()
        while rows := await scan.next_rows():
            workers += (_worker(dict(zip(WORKERS.names, row, strict=False))) for row in rows)
        workers.sort(key=lambda one: (one.endpoint, one.name, one.node))
        counts = Counter(one.endpoint for one in workers)
        schema = self._registry.schema
        found = sorted(applications(schema), key=lambda one: one.name)
        versions = [
            ListedVersion(one.name, name, known.id, name == one.current, counts[known.uri])
            for one in found
            for name in one.order
            if (known := one.versions.get(name)) is not None
        ]
        missing = {one.node: one.reason for one in scan.missing}
        elsewhere: dict[str, str] = {}
        for one in found:
            elsewhere |= served_elsewhere(schema, one.versions[one.current])
        return json_response(200, ListedWorkers(versions, workers, missing, elsewhere))

    @serves("POST /workers/use", {200: UsedVersion}, body=UseVersion, role=AccessRole.OPERATE)
    async def use_version(self, request: Request) -> Response:
        """Send the new calls of an application to this version, also if newer ones have workers."""
        wanted, served = await read(request, UseVersion), self._pool.served()
        audit(request, wanted.application, wanted.version)
        name, version = wanted.application, wanted.version
        used = await changing(self._registry.change(lambda at: use(at, name, version, served)))
        elsewhere = served_elsewhere(used.schema, used.deployment)
        return json_response(200, UsedVersion(name, version, elsewhere))


def _worker(row: dict[str, Any]) -> ListedWorker:
    row |= {"node": row["plain_node_id"], "connected_at_ms": row["connected_at"]}
    return ListedWorker(*(row[name] for name in ListedWorker.__struct_fields__))
