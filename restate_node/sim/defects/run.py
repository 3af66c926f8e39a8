"""One seed: a cluster with a backup runs a defective service.

    random calls and operations ─▶ kill and restart ─▶ all nodes crash ─▶ check
                                ─▶ the cluster is lost, and restored ─▶ check

X1  each partition serves, also after a crash, and no node logs an error
X2  SQL shows each value of each table
X3  the backup restores, and X1 and X2 hold for the restored cluster
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from typing import Any, Final, TypeVar

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.node import Node
from restate_node.protocol.invocation.retry_progress import ProgressTracker
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Patch, around, replaced
from restate_node.sim.defects.clients import Clients
from restate_node.sim.defects.service import ADDRESS, DEPLOYMENT, DefectiveService
from restate_node.sim.history.timeline import Sink
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import (
    BACKUP,
    TIMEOUT_SECONDS,
    URL,
    ConditionTimeout,
    NodeDied,
    Site,
    SiteOptions,
    until,
)
from restate_node.sim.runner import run_to_end
from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.journal import Entry
from restate_node.types.execution.rules import Limits, Rule, RuleBook
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import Version
from restate_node.types.introspection import PARTITION_TABLES
from restate_node.types.messages.invocations import ReadRows, Rows
from restate_node.types.options.backup import BackupOptions
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import Partition
from restate_node.types.sql_table import SqlTable
from restate_node.wire import service_commands, service_control
from restate_node.wire.metadata_keys import RULE_BOOK_KEY, SCHEMA_KEY
from restate_node.wire.schema import encode_schema
from restate_node.wire.storage_codec import encode_shape

Result = TypeVar("Result")

TURNS: Final = 100
DEFECTIVE_ATTEMPTS: Final = 100
RESTARTS: Final = 25
DISK_BYTES: Final = 1 << 30
ONE_FULL_BACKUP: Final = replace(BACKUP, upload_interval_ms=2000, full_interval_ms=3_600_000)
"""The options for a single full backup, so that the restore applies all records again."""


@dataclass(frozen=True, slots=True)
class DefectsResult:
    """The result of a run. Without findings, all invariants hold."""

    findings: tuple[str, ...]
    messages: int
    rows: int


class _DefectsRun(HarnessRun):
    progress_code = "X1"

    def __init__(self, loop: SimLoop, sink: Sink | None) -> None:
        super().__init__(loop, sink)
        self.service = DefectiveService(loop.streams.stream("service"), self.clock.unix_ms)
        self.rows = 0
        self._clients = Clients(self.service, loop.streams.stream("clients"))

    def site(self, options: SiteOptions, beside: Site | None = None) -> Site:
        """Create a site whose disks have room for the service's large values."""
        site = super().site(options, beside)
        for volume in map(site.world.volume, options.hosts):
            volume.options = replace(volume.options, size_bytes=DISK_BYTES)
        return site

    async def play(self) -> None:
        hosts = self.rng.choice((("n1",),) * 4 + (("n1", "n2", "n3"),))
        old = self.site(SiteOptions(hosts, backup=ONE_FULL_BACKUP))
        await self._open(old)
        await self._misbehave(old)
        old.lose()
        old.start()
        await self._check(old)
        now_ms = self.clock.unix_ms()
        await until(lambda: (old.agent.status.restorable_ms or 0) > now_ms, "the backup has all")
        old.lose()
        self.progress_code = "X3"
        new = self.site(SiteOptions(("m1",), backup=BackupOptions(), restore_from=URL), beside=old)
        await until(lambda: new.has_replicas(1), "the restored partitions have leaders")
        await new.release()
        await self._check(new)

    async def _open(self, site: Site) -> None:
        site.world.services.serve(ADDRESS, self.service)
        await until(lambda: site.has_replicas(1), "the cluster starts")
        schema = encode_schema(Schema(Version(1), {DEPLOYMENT: self.service.deployment()}))
        limits = Limits(concurrency=self.rng.choice((1, 2, (1 << 32) - 1)))
        rules = encode_shape(RuleBook(1, (Rule("a", limits, False, 1, 0),)))
        await site.update(SCHEMA_KEY, lambda _: schema)
        await site.update(RULE_BOOK_KEY, lambda _: rules)
        await until(lambda: site.agent.status.restorable_ms, "the first full backup")
        await self._wait_for_nodes(site)

    async def _misbehave(self, site: Site) -> None:
        service = self.service
        service.defects_left = DEFECTIVE_ATTEMPTS
        for _ in range(TURNS):
            await self._ask(site, self._clients.act)
            await asyncio.sleep(self.rng.choice((0, 0, 0.01, 0.2)))
        await self._check_tables(site)
        service.defects_left = RESTARTS
        for invocation in list(dict.fromkeys(service.invocations))[:RESTARTS]:
            await self._ask(site, partial(self._clients.kill_and_restart, invocation=invocation))
        service.defects_left = 0

    async def _ask(self, site: Site, work: Callable[[Node], Coroutine[Any, Any, Result]]) -> Result:
        """Run the work at any node. Raises ConditionTimeout."""
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                return await site.ask(self.rng.choice(site.world.hosts), work)
        except (LeaderTimeout, NodeDied, TimeoutError) as error:
            raise ConditionTimeout(f"a request has failed: {error!r}") from None

    # ------------------------------------------------------------ checks

    async def _wait_for_nodes(self, site: Site) -> None:
        def is_serving() -> bool:
            caches = (life.node.cache for life in site.world.lives)
            return site.has_replicas(1) and all(one.schema.value.deployments for one in caches)

        await until(is_serving, "all partitions have leaders, and all nodes know the service")

    async def _check(self, site: Site) -> None:
        await self._wait_for_nodes(site)
        for partition in _partitions(site):
            keys = (f"bystander {number}" for number in count())
            key = next(one for one in keys if partition_key_of_key(one) in partition.key_range)
            await self._ask(site, partial(self._clients.call, key=key))
        await self._check_tables(site)

    async def _check_tables(self, site: Site) -> None:
        for partition in _partitions(site):
            for table in PARTITION_TABLES.values():
                rows = await self._ask(site, partial(_rows, partition, table))
                self.rows += len(rows)
                if (problem := _problem_of_sql(table, rows)) is not None:
                    self.findings.append(f"X2 violated: {table.name}: {problem}")


def _partitions(site: Site) -> list[Partition]:
    return list(site.world.lives[0].node.cache.partition_table.value.partitions.values())


async def _rows(partition: Partition, table: SqlTable, node: Node) -> list[Sequence[Any]]:
    rows: list[Sequence[Any]] = []
    after: bytes | None = b""
    while after is not None:
        request = partial(ReadRows, table=table.name, after=after)
        page = await node.parts.calls.call(partition.key_range.start, request, Rows)
        rows += page.rows
        after = page.after
    return rows


def _problem_of_sql(table: SqlTable, rows: Sequence[Sequence[Any]]) -> str | None:
    """Convert the rows as a query does. The other simulators need not load Arrow."""
    from restate_node.roles.admin.sql import arrow_tables, formats

    try:
        shown = formats.rows_of(arrow_tables.batch_of(table, rows, frozenset(table.names)))
    except (ArithmeticError, ValueError, TypeError) as error:
        return repr(error)
    for row, fields in zip(rows, shown, strict=True):
        for name, value in zip(table.names, row, strict=False):
            if value is not None and name not in fields:
                return f"{name} = {value} is not shown"
    return None


def _unless_malformed(add: Callable[..., None], tracker: ProgressTracker, entry: Entry) -> None:
    with suppress(MalformedMessage):
        add(tracker, entry)


def _as_former_leader() -> list[Patch]:
    """Patches that let unchecked steps and eager reads into the log, as up to format 9."""
    return [
        replaced(service_control, "check_command", service_commands.meaning),
        around(ProgressTracker, "add", _unless_malformed),
    ]


def run_seed(seed: int, bug: Sequence[Patch] = (), sink: Sink | None = None) -> DefectsResult:
    """A whole run. In every third seed, leaders let malformed steps into the log (format 9)."""
    if seed % 3 == 0:
        bug = [*_as_former_leader(), *bug]
    run = run_to_end(lambda loop: _DefectsRun(loop, sink), seed, bug)
    return DefectsResult(run.first_findings(), run.service.sent, run.rows)
