"""Reads the facts of this node from its parts. It works from the first moment of the process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final

from msgspec.structs import replace

from restate_node.cluster.membership import Membership
from restate_node.fabric.fabric import Fabric
from restate_node.node.config.values import duration_in_one_unit, render
from restate_node.node.context import NodeContext
from restate_node.node.parts import NodeParts
from restate_node.protocol.diagnosis.documents import vote_of
from restate_node.protocol.diagnosis.shared_options import shared_option
from restate_node.protocol.diagnosis.trends import DISK_SPANS_S, Trend, full_in_ms, is_filling
from restate_node.roles.log_server.service import LogServer, LogServerState
from restate_node.runtime.ports import StoreError
from restate_node.runtime.service_addresses import without_credentials
from restate_node.types.diagnosis.facts import (
    BundleDetails,
    ConnectError,
    DiskFacts,
    DiskUsage,
    GetFacts,
    JwksFacts,
    Link,
    LoadFacts,
    LogStoreFacts,
    NodeFacts,
    PeerFacts,
    RestoreFacts,
    SecurityFacts,
    StalledWorker,
)
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.gossip import NodeLiveness
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import walk, without_secrets
from restate_node.types.options.worker import TRIM_DELAY_MS

TRIM_DELAY_KEY: Final = "worker.trim-delay-interval"
DISK_STEP_S: Final = 4.0
STALLED_WORKERS_MAX: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessProbes:
    """Reads the facts that only a real process has. A simulated node keeps the empty defaults."""

    load: Callable[[], LoadFacts] = LoadFacts
    paused_share: Callable[[], float] = float
    security: Callable[[], SecurityFacts] = SecurityFacts
    mounted: Callable[[], Mapping[str, bool]] = dict
    rejected: Callable[[], tuple[str, ...]] = tuple
    awaiting_restart: Callable[[], tuple[str, ...]] = tuple
    provider: Callable[[], JwksFacts | None] = lambda: None
    details: Callable[[], Awaitable[BundleDetails]] | None = None
    """Reads the details for a support bundle."""


class LocalFactCollector:
    """Collects this node's facts for a diagnosis."""

    def __init__(self, node: NodeContext) -> None:
        self.probes = ProcessProbes()
        self._node = node
        self._free = Trend[int](max(DISK_SPANS_S), DISK_STEP_S)
        self._shared: tuple[NodeOptions, dict[str, str]] | None = None

    async def read(self, request: GetFacts) -> NodeFacts:
        """The facts of this node. Cancellation-safe."""
        node, running, probes = self._node, self._node.running, self.probes
        me, server = node.cache.me, node.metadata_server
        facts = NodeFacts(
            str(node.options.node_name),
            is_ready=node.ready.value,
            is_stopping=node.tasks.is_stopping or (running is not None and not node.ready.value),
            awaits_provisioning=node.belongs_to_cluster() is False,
            uptime_ms=node.uptime_s * 1000,
            disk=self._disk(),
            vote=server and vote_of(me and me.id, server.status()),
            load=replace(probes.load(), paused=round(probes.paused_share(), 2)),
            security=self._security(),
            options=self._shared_options(),
            awaiting_restart=probes.awaiting_restart(),
            details=await probes.details() if request.with_details and probes.details else None,
            restore=self._restore(),
            provider=probes.provider(),
            trace_problem=self._trace_problem(),
            stalled_workers=self._stalled_workers(),
            crash_loops=self._node.workers.versions.crash_loops(),
            abandoned_threads=self._node.workers.local.abandoned_threads(),
        )
        if running is None or me is None:
            return facts
        log_store = running.log_server and _log_store(running.log_server.server)
        report = running.disk.report
        disk = replace(facts.disk, delay_ms=report.delay_ms, is_failing=report.is_failing)
        if disk.is_full or is_filling(disk):
            disk = replace(disk, usage=await _usage(running))
        peers = _peers(me.id, running.membership, node.fabric)
        facts = replace(facts, disk=disk, peers=peers, log_store=log_store)
        if running.admin is not None:
            awaited = running.admin.controller.awaited().items()
            facts = replace(
                facts,
                replacements_in_ms={n: round(s * 1000) for n, s in awaited},
                frozen_leaders=running.admin.controller.frozen_leaders(),
            )
        if running.worker is None:
            return facts
        worker, backup = running.worker.partitions.facts, running.worker.backup
        facts = replace(facts, backup=backup and backup.facts())
        return replace(facts, replicas=worker.replicas(), work=await worker.work())

    def _security(self) -> SecurityFacts:
        ports = self.probes.security()
        rejected = (*self.probes.rejected(), *ports.rejected_files)
        return replace(ports, mounted_files=dict(self.probes.mounted()), rejected_files=rejected)

    def _trace_problem(self) -> str | None:
        tracer, options = self._node.ports.tracer, self._node.options.tracing
        if tracer is None and (options.services_endpoint or options.endpoint):
            return "tracing is off: the log of the node's start says why"
        return None if tracer is None else tracer.problem

    def _stalled_workers(self) -> tuple[StalledWorker, ...]:
        stuck = islice(
            (one for one in self._node.workers.local if one.is_stuck), STALLED_WORKERS_MAX
        )
        return tuple(StalledWorker(one.uri, one.origin.name, one.is_stalled) for one in stuck)

    def _restore(self) -> RestoreFacts | None:
        node, forming = self._node, self._node.forming
        if node.belongs_to_cluster() or (reason := forming.present_objection()) is None:
            return None
        source = node.options.restore_from or node.options.backup.destination
        return RestoreFacts(reason, source, forming.is_restoring)

    def _disk(self) -> DiskFacts:
        is_full, now_s = not self._node.disk_watch.has_room, self._node.ports.clock.monotonic()
        with suppress(StoreError):  # a broken disk must not hide the other facts
            space = self._node.ports.disk.space()
            self._free.note(space.free_bytes, now_s)
            forecast_ms = full_in_ms(self._free, space.free_bytes, now_s)
            return DiskFacts(space.free_bytes, space.size_bytes, is_full, forecast_ms)
        return DiskFacts(is_full=is_full)

    def _shared_options(self) -> dict[str, str]:
        options = self._node.live.options
        if self._shared is None or self._shared[0] is not options:
            values = {
                key: text
                for key, text in option_texts(options).items()
                if (shared := shared_option(key)) and shared.role in (None, *options.roles)
            }
            if values.get(TRIM_DELAY_KEY) == "":  # In a cluster, unset and 10m are the same.
                values[TRIM_DELAY_KEY] = duration_in_one_unit(TRIM_DELAY_MS)
            self._shared = options, values | {"auth.mode": options.auth.effective_mode.value}
        return self._shared[1]


def option_texts(options: NodeOptions) -> dict[str, str]:
    """All options as text, with secrets removed, also from URLs. An unset option is empty."""
    return {
        key: "" if value is None else without_credentials(render(about, value).strip('"'))
        for key, about, value in walk(without_secrets(options))
    }


def _peers(me: PlainNodeId, membership: Membership, fabric: Fabric) -> PeerFacts:
    states, now_ms = membership.states.value, membership.clock.unix_ms()
    away = {n for n, state in states.items() if n != me and state is NodeLiveness.DEAD}
    away |= membership.out_of_reach.value
    failures = fabric.connect_failures().items()
    return PeerFacts(
        tuple(sorted(away)),
        tuple(n for n, state in sorted(states.items()) if state is NodeLiveness.SUSPECT),
        tuple(Link(to.target, to.through) for to in membership.broken_links() if to.source == me),
        {n: now_ms - seen_ms for n in away if (seen_ms := membership.last_seen_ms(n)) is not None},
        dict(membership.wrong_clocks()),
        tuple(sorted(membership.demoted.value)),
        {n: ConnectError(one.cause, one.message) for n, one in failures if n in states},
    )


async def _usage(running: NodeParts) -> DiskUsage:
    usage = await running.worker.partitions.space.read() if running.worker else DiskUsage()
    log_bytes = running.log_server.server.size_bytes if running.log_server else 0
    return replace(usage, log_bytes=log_bytes)


def _log_store(server: LogServer) -> LogStoreFacts:
    has_failed = server.state is LogServerState.FAIL_SAFE
    syncing_ms = round(server.writer.syncing_s * 1000)
    return LogStoreFacts(has_failed, syncing_ms, server.corruption.text, server.writer.is_paused)
