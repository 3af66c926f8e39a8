"""All that tasks ask of a node. Each function raises the errors of `EmbeddedNode`.

`node_access` makes these calls. The node is their last argument, so a `partial` binds the others.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

import restate

from restate_node.embedding import EmbeddedNode
from restate_node.tasks import older_nodes
from restate_node.tasks.node_access import now_s
from restate_node.tasks.records import JobRequest, JobStatus, Json, Limits, TaskName

EXPIRY_HEADER: Final = "job-expires-at"
"""Seconds since 1970."""

_checked_scopes: Final = set[str]()


async def send(job: JobRequest, node: EmbeddedNode) -> str:
    """Enqueue the job, and return its id."""
    headers = {"content-type": "application/json"}
    delay_s = job.after_s if job.at_s is None else max(0, job.at_s - now_s())
    if job.expires_s is not None:
        headers[EXPIRY_HEADER] = repr(now_s() + delay_s + job.expires_s)
    post = partial(
        node.client.generic_send,
        *job.task,
        job.arguments.encode(),
        send_delay=timedelta(seconds=delay_s) if delay_s else None,
        idempotency_key=job.key,
    )
    if job.limits is not None:  # Older SDKs have no argument `scope`.
        post = partial(post, scope=job.limits.scope)
        await _create_missing_rule(job.limits, node)
    return (await post(headers=headers)).invocation_id


async def _create_missing_rule(limits: Limits, node: EmbeddedNode) -> None:
    """A caller may be deployed before its workers. Without the rule, its jobs would all start."""
    if limits.scope not in _checked_scopes:
        with suppress(restate.HttpError):  # The rule exists, or only workers may create it.
            new = limits.as_rule() | {"precondition": {"type": "does_not_exist"}}
            await node.admin("PUT", "/limits/rules", [new])
        _checked_scopes.add(limits.scope)


async def result(job_id: str, timeout_s: float | None, node: EmbeddedNode) -> Json:
    """See `Job.result`."""
    return await node.result(job_id, timeout_s)


async def status(job_id: str, node: EmbeddedNode) -> JobStatus | None:
    """See `Job.status`."""
    try:
        found = await node.request("GET", f"/restate/invocation/{quote(job_id, safe='')}/status")
    except restate.HttpError as error:
        if error.status_code == HTTPStatus.NOT_FOUND:
            return None
        raise
    return await older_nodes.status(job_id, found, node)


async def arguments(service: str, job_id: str, node: EmbeddedNode) -> bytes | None:
    """The input of a job. None if the node has no such job of this service."""
    return await older_nodes.arguments(service, job_id, node)


async def cancel(job_id: str, node: EmbeddedNode) -> bool:
    """See `Job.cancel`."""
    return await node.cancel(job_id)


async def id_of_key(task: TaskName, key: str, node: EmbeddedNode) -> str:
    """The id that a job without limits gets, if it is sent with this key."""
    named = task._asdict() | {"idempotencyKey": key, "target": "idempotentInvocation"}
    return (await node.request("POST", "/restate/lookup", named))["invocationId"]


async def record_start(recorder: TaskName, unique_id: str, node: EmbeddedNode) -> None:
    """Record that a job has started. Raises TerminalError if it has started before.

    The record is a call of an empty handler, with the job's unique id as its key. A step before the
    job's own would also mark the jobs that still wait for a thread.
    """
    if await status(await id_of_key(recorder, unique_id, node), node) is not None:
        raise restate.TerminalError("the job was interrupted, and has rerun_after_crash=False")
    await send(JobRequest(recorder, key=unique_id), node)
