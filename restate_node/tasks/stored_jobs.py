"""A job as the outbox stores it: JSON, within the codec of its caller.

This is stored data. Each later release MUST read it, so a field keeps its name and its meaning. A
release refuses a field that it does not know, and so leaves the job to a newer worker.

`node_access` makes these calls, as those of `node_calls`.
"""

from __future__ import annotations

import copy
import json
from dataclasses import asdict, replace
from datetime import timedelta
from typing import Any, NamedTuple

from restate_node.embedding import EmbeddedNode
from restate_node.tasks import node_calls
from restate_node.tasks.node_access import now_s
from restate_node.tasks.records import EncodedArguments, JobRequest, Retention, TaskName


class StoredJob(NamedTuple):
    request: bytes
    has_codec: bool


async def encode(job: JobRequest, node: EmbeddedNode) -> StoredJob:
    """The stored form of a job. It makes no request, and so also works during an outage."""
    if job.at_s is None or job.at_s < now_s():  # A late send must not postpone start or expiry.
        job = replace(job, at_s=now_s() + (job.after_s if job.at_s is None else 0))
    document = asdict(job) | {"arguments": job.arguments._asdict()}
    text = json.dumps(document, default=timedelta.total_seconds).encode()
    codec = getattr(node.client, "journal_codec", None)
    return StoredJob(text, False) if codec is None else StoredJob(codec.encode(text), True)


async def send(stored: StoredJob, node: EmbeddedNode) -> str:
    """Enqueue the job as its caller would have, and return its id. A second send does nothing.

    Beside the errors of the node, it raises those of the codec, and of a job that is unreadable.
    """
    text, codec = stored.request, getattr(node.client, "journal_codec", None)
    if stored.has_codec:
        if codec is None:
            raise ValueError("its caller has a codec, and this process has none")
        text = await codec.decode(text)
    elif codec is not None:  # The workers of its task may have none either.
        node = copy.copy(node)
        node.client = copy.copy(node.client)
        vars(node.client)["journal_codec"] = None
    return await node_calls.send(_job_of(json.loads(text)), node)


def _job_of(document: dict[str, Any]) -> JobRequest:
    kept = (None if one is None else timedelta(seconds=one) for one in document["retention"])
    parts: dict[str, Any] = {
        "task": TaskName(*document["task"]),
        "retention": Retention(*kept),
        "arguments": EncodedArguments(**document["arguments"]),
    }
    job = JobRequest(**document | parts)
    if job.expires_s is None or job.at_s is None:
        return job
    return replace(job, expires_s=job.expires_s - max(0, now_s() - job.at_s))
