"""The jobs of `jobs`, on Celery."""

import os
from importlib import import_module
from time import sleep
from typing import Any

from benchmarks.calls import job_bodies

HOME = job_bodies.HOME
START_POLLS_MAX = 1200
celery = import_module("celery")  # comes with the extra, which type checks do not have
app = celery.Celery(broker=f"redis+socket://{HOME}/redis", backend=f"redis+socket://{HOME}/redis")
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
plain = app.task(name="plain")(job_bodies.add)
rows = app.task(name="rows")(job_bodies.count_rows)
limited = reused = app.task(name="limited", time_limit=60)(job_bodies.add)


def open_queue() -> list[int]:
    """Wait for Redis, which is a child of the benchmark."""
    for _ in range(START_POLLS_MAX):
        if os.path.exists(f"{HOME}/redis"):
            break
        sleep(0.1)
    return []


def result_of(job: Any) -> int:
    return job.get(timeout=120)
