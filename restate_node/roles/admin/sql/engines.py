"""The two SQL engines of an admin node: for users over HTTP, and for `restatectl`.

They know different tables, as in Restate: `sys_*` are not for operators, `nodes` not for users.
Nothing of DataFusion is loaded before the first query.
"""

from __future__ import annotations

from collections.abc import Callable

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.roles.admin.controller.liveness import Liveness
from restate_node.roles.admin.sql.cluster_catalog import ClusterContext, ClusterRows
from restate_node.roles.admin.sql.engine import QueryEngine, QueryResources
from restate_node.roles.admin.sql.partition_rows import PartitionRows
from restate_node.roles.admin.sql.query_run import QueryLimits
from restate_node.roles.admin.sql.user_catalog import ReadRules, UserRows
from restate_node.types.cluster_tables import CLUSTER_TABLES
from restate_node.types.execution.schema import Schema
from restate_node.types.introspection import USER_TABLES


def user_engine(
    metadata: MetadataCache,
    liveness: Liveness,
    fabric: Fabric,
    registry: Callable[[], Schema],
    resources: QueryResources,
    limits: QueryLimits | None = None,
    rules: ReadRules | None = None,
) -> QueryEngine:
    """Build the query engine for invocations, state and services.

    `registry` returns the current schema.
    """
    rows = UserRows(
        PartitionRows(metadata, liveness, fabric, resources.large_rows), registry, rules
    )
    return QueryEngine(USER_TABLES, rows, resources, limits)


def cluster_engine(
    sources: ClusterContext, resources: QueryResources, limits: QueryLimits | None = None
) -> QueryEngine:
    """Build the query engine for nodes, logs and partitions."""
    return QueryEngine(CLUSTER_TABLES, ClusterRows(sources), resources, limits)
