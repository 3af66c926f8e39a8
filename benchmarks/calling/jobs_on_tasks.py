"""The job of `jobs`, on `Tasks`."""

import os
from time import sleep

import restate_node
from restate_node.tasks import Job

HOME = os.environ["JOBS_HOME"]
START_POLLS_MAX = 1200
jobs = restate_node.Tasks("Jobs")


@jobs.task
def add(first: int, second: int) -> int:
    with open(f"{HOME}/done", "ab") as done:
        done.write(b".")
    return first + second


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
