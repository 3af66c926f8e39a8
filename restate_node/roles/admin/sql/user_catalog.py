"""The tables about services and invocations, for `POST /query`.

The leaders of partitions have the rows of invocations, and every node has the schema.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.roles.admin.sql.sources import (
    InMemoryScan,
    MissingNode,
    Restriction,
    RowScan,
    RowSource,
    RowsUnavailable,
)
from restate_node.runtime.service_addresses import without_credentials
from restate_node.types.execution.rules import Rule, RuleBook
from restate_node.types.execution.schema import Deployment, Schema, Service
from restate_node.types.introspection import SYS_DEPLOYMENT, SYS_RULES, SYS_SERVICE
from restate_node.types.sql_table import Source, SqlTable
from restate_node.wire.storage_codec import CodecError

PAGE_RULES_MAX: Final = 1024


ReadRules = Callable[[], Awaitable[RuleBook]]


class RuleRows:
    """A scan of sys_rules. It asks the metadata store, so a client reads what it has written."""

    missing: Sequence[MissingNode] = ()
    is_narrow = False

    def __init__(self, read: ReadRules) -> None:
        self._read = read
        self._rest: Iterator[Rule] | None = None

    async def next_rows(self) -> list[list[Any]] | None:
        if self._rest is None:
            try:
                self._rest = iter((await self._read()).rules)
            except (MetadataError, CodecError) as error:
                raise RowsUnavailable(f"the rules cannot be read: {error}") from None
        return [_rule_row(rule) for rule in islice(self._rest, PAGE_RULES_MAX)] or None

    def close(self) -> None:
        self._rest = iter(())


class UserRows:
    """The `RowSource` of the users' tables.

    `registry` gives the newest schema that this node knows.
    """

    def __init__(
        self,
        partitions: RowSource,
        registry: Callable[[], Schema],
        rules: ReadRules | None = None,
    ) -> None:
        self._rules = rules
        self._partitions = partitions
        self._registry = registry

    def open(self, table: SqlTable, restriction: Restriction) -> RowScan:
        match table.source:
            case Source.PARTITIONS:
                return self._partitions.open(table, restriction)
            case Source.METADATA:
                return InMemoryScan(registered_rows(table, self._registry()))
            case Source.RULE_BOOK:
                return InMemoryScan([]) if self._rules is None else RuleRows(self._rules)


def registered_rows(table: SqlTable, registry: Schema) -> list[list[Any]]:
    """The rows of either table about the registry: services or deployments."""
    if table is SYS_DEPLOYMENT:
        return [_deployment_row(deployment) for deployment in registry.deployments.values()]
    assert table is SYS_SERVICE, f"{table.name} is not about what is registered"
    return _service_rows(registry)


def _rule_row(rule: Rule) -> list[Any]:
    rate = rule.limits.rate
    return SYS_RULES.row(
        {
            "pattern": rule.pattern,
            "concurrency": rule.limits.concurrency,
            "description": rule.description,
            "disabled": rule.disabled,
            "version": rule.version,
            "last_modified": rule.modified_at_ms,
            "rate_count": rate and rate.count,
            "rate_per": rate and rate.per,
            "rate_burst": rate and rate.burst,
        }
    )


def _deployment_row(deployment: Deployment) -> list[Any]:
    return SYS_DEPLOYMENT.row(
        {
            "id": deployment.id,
            "ty": "lambda" if deployment.is_function else "http",
            "endpoint": without_credentials(deployment.uri),
            "created_at": deployment.created_at_ms,
            "min_service_protocol_version": deployment.protocol_version_min,
            "max_service_protocol_version": deployment.protocol_version_max,
            "services": sorted(deployment.services),
        }
    )


def _service_rows(registry: Schema) -> list[list[Any]]:
    """Each service once, as it is in its latest revision."""
    latest: dict[str, tuple[Service, str]] = {}
    for deployment in registry.deployments.values():
        for name, service in deployment.services.items():
            if name not in latest or latest[name][0].revision < service.revision:
                latest[name] = (service, deployment.id)
    return [
        SYS_SERVICE.row(
            {
                "name": name,
                "revision": service.revision,
                "public": service.public,
                "ty": service.type.value,
                "deployment_id": deployment,
            }
        )
        for name, (service, deployment) in sorted(latest.items())
    ]
