"""The jobs of `jobs`, on `Tasks`."""

from time import sleep

import restate_node
from benchmarks.calls import job_bodies
from restate_node.tasks import Job

HOME = job_bodies.HOME
START_POLLS_MAX = 1200
jobs = restate_node.Tasks("Jobs")
plain = jobs.task(job_bodies.add)
rows = jobs.task(job_bodies.count_rows)


@jobs.task(time_limit_s=60)
def limited(first: int, second: int) -> int:
    return job_bodies.add(first, second)


@jobs.task(time_limit_s=60, reuse_process=True)
def reused(first: int, second: int) -> int:
    return job_bodies.add(first, second)


def open_queue() -> list[int]:
    """Wait for the worker. Returns the id of the node's process."""
    node = restate_node.embedded(None, f"{HOME}/data").start()
    for _ in range(START_POLLS_MAX):
        if node.admin("GET", "/services")["services"]:
            break
        sleep(0.1)
    return [node.pid]


def result_of(job: Job[int]) -> int:
    return job.result(timeout_s=120)
