"""A closed loop of durable calls: each caller sends its next call when it has an answer."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from time import perf_counter
from urllib.parse import urlsplit

from benchmarks.append.world import WorldFailed
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import LocalNodes
from benchmarks.calls.workloads import Workload
from benchmarks.common.measurement import MEGABYTE, percentile
from benchmarks.common.other_load import Share
from benchmarks.common.processes import processor_seconds, resident_bytes

ANSWER_WITHIN_S = 60.0


@dataclass(frozen=True, slots=True)
class CallRound:
    """The figures of one round."""

    calls_per_s: float
    p50_ms: float
    p99_ms: float
    processor_ms: float
    """Per call, of all nodes. 0 if their processes are not known."""
    memory_mb: float = 0.0
    """Of the largest node with all its processes, at the end of the round."""
    others_share: Share = None
    """The CPU time that other processes took meanwhile."""


def caller_of(url: str) -> Caller:
    """A client of an `http://` address."""
    parts = urlsplit(url)
    if parts.scheme != "http" or not parts.hostname:
        raise WorldFailed(f"{url} is not an address such as http://127.0.0.1:8080")
    return Caller(parts.port or 80, parts.hostname)


async def call_for(
    seconds: float,
    workload: Workload,
    ingress: str,
    in_flight: int,
    process_ids: Sequence[int] = (),
) -> CallRound:
    """Measure one round. Raises WorldFailed if a call fails."""
    latencies_ms: list[float] = []
    used_s, began = processor_seconds(process_ids), perf_counter()

    async def work(caller: Caller) -> None:
        try:
            while perf_counter() < began + seconds or not latencies_ms:
                path, body, sent = workload.next_path(), workload.next_body(), perf_counter()
                status, answer = await caller.post(path, body)
                if status not in (200, 202):
                    raise WorldFailed(f"a call got the status {status}: {answer[:200]!r}")
                latencies_ms.append((perf_counter() - sent) * 1000)
        finally:
            caller.close()

    async with asyncio.timeout(seconds + ANSWER_WITHIN_S):
        await asyncio.gather(*(work(caller_of(ingress)) for _ in range(in_flight)))
    took_s, calls = perf_counter() - began, len(latencies_ms)
    latencies_ms.sort()
    return CallRound(
        calls / took_s,
        percentile(latencies_ms, 0.5),
        percentile(latencies_ms, 0.99),
        (processor_seconds(process_ids) - used_s) * 1000 / calls,
        _memory_mb(process_ids),
    )


async def restart(nodes: LocalNodes) -> CallRound:
    """A round of one call, whose time begins with the start of the nodes."""
    await nodes.stop()
    began = perf_counter()
    nodes.start()
    await nodes.first_calls()
    took_s, used_s = perf_counter() - began, processor_seconds(nodes.process_ids)
    took_ms = took_s * 1000
    return CallRound(1 / took_s, took_ms, took_ms, used_s * 1000, _memory_mb(nodes.process_ids))


def _memory_mb(process_ids: Sequence[int]) -> float:
    return max(map(resident_bytes, process_ids), default=0) / MEGABYTE
