"""Keeps the node open, and answers each line of JSON from the driver with one."""

import json
import sys

import django

django.setup()

from kinds import TASKS, jobs  # noqa: E402

from restate_node.tasks.django.backend import served_nodes  # noqa: E402


def enqueue(name, job, plan):
    task = TASKS[name]
    return (task.enqueue if name.startswith("django") else task.delay)(job, plan).id


def cancel(job_id):
    return jobs.job(job_id).cancel()


def status(job_id):
    return jobs.job(job_id).status()


served_nodes()[0].open_node()
for line in sys.stdin:
    command, *arguments = json.loads(line)
    print(json.dumps(globals()[command](*arguments)), flush=True)
