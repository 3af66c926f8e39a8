"""The setup that the processes of all members have in common."""

from __future__ import annotations

import asyncio
import os
import re
from functools import partial
from itertools import count
from typing import Final

import structlog

from restate_node.installation import Extra
from restate_node.node.process.log_setup import change_log_filter
from restate_node.node.reloading.live_settings import LiveSettings
from restate_node.node.serving.port_security import PortSecurity
from restate_node.protocol.memory_quotas import MemoryQuotas
from restate_node.runtime.meters import Meters, Readings
from restate_node.runtime.real.host.huge_pages import keep_in_huge_pages
from restate_node.runtime.real.host.memory import return_unused, reuse_large_blocks, share_heaps
from restate_node.runtime.real.host.memory_limit import resident_bytes
from restate_node.runtime.real.host.open_files import raise_open_files
from restate_node.runtime.real.loop import LoopStall, LoopWatchdog
from restate_node.runtime.real.sockets.data_plane import DataPlane, DataPlaneOptions
from restate_node.runtime.real.source_snapshot import keep_sources
from restate_node.runtime.service_addresses import exempt_loopback
from restate_node.runtime.summary import WINDOW_S
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.telemetry import log_queue
from restate_node.runtime.tracing import Tracer
from restate_node.types.monitoring import metrics
from restate_node.types.options.node import NodeOptions

logger = structlog.get_logger(__name__)

STALL_FRAMES_MAX: Final = 4
STALL_WARNED_MS: Final = 1000
"""The shortest stall of the loop that is logged as a warning: other nodes treat a node as dead that
is silent for this long. Shorter stalls are debug lines, because every busy machine has them. So are
stalls during the start."""
FRAME: Final = re.compile(r'File "(?:.*/)?([^/"]+)", line (\d+), in (\S+)')


def prepare_process(memory_bytes: int) -> None:
    """Set up the heap, limits, late imports and proxies, before any thread starts."""
    share_heaps()
    reuse_large_blocks(MemoryQuotas.of(memory_bytes).free_heap)
    raise_open_files()
    keep_sources("restate_node")
    exempt_loopback(os.environ)


def open_data_plane(options: NodeOptions, security: PortSecurity) -> DataPlane:
    """The transport to other nodes."""
    networking = options.networking
    limits = DataPlaneOptions(
        connect_timeout_ms=networking.connect_timeout_ms,
        keep_alive_interval_ms=networking.keep_alive_interval_ms,
        keep_alive_timeout_ms=networking.keep_alive_timeout_ms,
    )
    return DataPlane(limits, security.calls())


def open_tracer(options: NodeOptions) -> Tracer | None:
    """Create the tracer, if tracing is configured. A mistake only gives a warning, because calls
    matter more than their traces.
    """
    try:
        if options.tracing.receiver() is None:
            return None
        if (reason := Extra.TRACING.why_missing("tracing")) is not None:
            raise ValueError(reason)
        from restate_node.runtime.real.tracing.tracer import OtlpTracer

        return OtlpTracer(options.tracing, f"{options.cluster_name}/{options.node_name}")
    except Exception as error:  # the SDK rejects its variables with exceptions of several kinds
        logger.warning("tracing is off", reason=str(error))
        return None


def watch_process(
    tasks: TaskCenter,
    meters: Meters,
    live: LiveSettings,
    security: PortSecurity,
    memory_bytes: int,
    serving: asyncio.Event,
) -> LoopWatchdog:
    """Start to watch the event loop, the meters, the memory, the log filter and certificates."""
    watchdog = LoopWatchdog(partial(_report_stall, serving))
    watchdog.start()
    meters.readers.append(partial(_read_process, watchdog))
    meters.summaries[metrics.LOOP_LAG] = watchdog.lag  # It must age before the first scrape, too.
    tasks.spawn(TaskKind.BACKGROUND, "metrics", keep_sampling(meters))
    tasks.spawn(TaskKind.BACKGROUND, "unused memory", return_unused(memory_bytes // 2))
    if live.options.huge_pages:
        tasks.spawn(TaskKind.BACKGROUND, "huge pages", keep_in_huge_pages(serving))
    live.follow(change_log_filter)
    if (certificates := security.certificates) is not None:
        tasks.spawn(TaskKind.BACKGROUND, "certificates", certificates.refresh())
        live.follow(lambda options: certificates.use(options.tls))
    return watchdog


async def keep_sampling(meters: Meters) -> None:
    """Run the samplers and age the summaries, until cancelled."""
    for second in count(1):
        await asyncio.sleep(1)
        for sample in meters.samplers:
            sample()
        if second % WINDOW_S == 0:
            for summary in meters.summaries.values():
                summary.age()


def _read_process(watchdog: LoopWatchdog) -> Readings:
    if resident := resident_bytes():
        yield metrics.RESIDENT_MEMORY, resident
    for cause, stalls in watchdog.stalls.items():
        yield (metrics.LOOP_STALLS, cause.value), stalls
    if (queue := log_queue()) is not None:
        yield metrics.DROPPED_LOG_LINES, queue.dropped
        yield metrics.DROPPED_AUDIT_RECORDS, queue.dropped_audit_records


def _report_stall(serving: asyncio.Event, stall: LoopStall) -> None:
    """Log a stall of the loop in one line, with the innermost calls of its stack first."""
    calls = [f"{file}:{line} {name}" for file, line, name in FRAME.findall(stall.stack)]
    where = {"where": " < ".join(calls[: -STALL_FRAMES_MAX - 1 : -1])} if calls else {}
    is_noticed = serving.is_set() and stall.late_ms >= STALL_WARNED_MS
    log = logger.warning if is_noticed else logger.debug
    log("event loop was blocked", late_ms=round(stall.late_ms), by=stall.cause.value, **where)
