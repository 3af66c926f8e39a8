"""Enqueues the jobs of `jobs`, and prints their figures: `job_caller MODULE TASK COUNT`."""

from __future__ import annotations

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from statistics import median
from time import perf_counter, sleep
from typing import Any, Final

import psutil

THREADS: Final = 8
LATENCIES_MAX: Final = 200
WARM_UP_JOBS: Final = 200
POLL_S: Final = 0.01
WITHIN_S: Final = 600.0
ROWS: Final = [{"id": at, "name": f"row {at}", "price": at / 4, "paid": True} for at in range(100)]


def main(queue: Any, name: str, count: int) -> None:
    done, end_s = Path(os.environ["JOBS_HOME"], "done"), perf_counter() + WITHIN_S
    servers: list[int] = queue.open_queue()
    task, second = getattr(queue, name), ROWS if name == "rows" else len(ROWS)

    def latency_ms() -> float:
        began_s = perf_counter()
        assert queue.result_of(task.delay(1, second)) == 1 + len(ROWS)
        return (perf_counter() - began_s) * 1000

    def jobs_per_s(threads: int, count: int = count) -> float:
        wanted, began_s = done.stat().st_size + count, perf_counter()

        def enqueue(first: int) -> None:
            for number in range(first, count, threads):
                task.delay(number, second)

        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(enqueue, range(threads)))
        while done.stat().st_size < wanted:
            if perf_counter() > end_s:
                sys.exit("the jobs have not ended")
            sleep(POLL_S)
        return count / (perf_counter() - began_s)

    latency_ms()
    jobs_per_s(THREADS, min(count, WARM_UP_JOBS))  # Both workers then have all their processes.
    figures = {"p50_ms": median(latency_ms() for _ in range(min(count, LATENCIES_MAX)))}
    used_s, _ = _usage(servers)
    figures["jobs_per_s"] = jobs_per_s(1)
    now_s, figures["memory_mb"] = _usage(servers)
    figures["processor_ms"] = (now_s - used_s) * 1000 / count
    figures["threads_jobs_per_s"] = jobs_per_s(THREADS)
    print(json.dumps([figures, servers]))


def _usage(servers: list[int]) -> tuple[float, float]:
    """CPU seconds and megabytes of all that the benchmark has started. Shared pages count once."""
    started = {
        *psutil.Process(os.getppid()).children(recursive=True),
        *map(psutil.Process, servers),
    }
    seconds = size_bytes = 0.0
    for process in started:
        with suppress(psutil.Error):
            seconds += sum(process.cpu_times()[:4])
            memory = process.memory_full_info()
            size_bytes += getattr(memory, "pss", memory.uss)
    return seconds, size_bytes / 1e6


if __name__ == "__main__":
    main(import_module(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
