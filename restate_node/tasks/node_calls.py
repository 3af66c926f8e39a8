"""All that a caller asks of the node. Arguments and results are JSON values, so the process of a
job can pass each call to its worker.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final
from urllib.parse import quote

import restate

from restate_node.embedding import ConfigurationError, EmbeddedNode, current_node

EXPIRY_HEADER: Final = "job-expires-at"
"""Seconds since 1970."""
JSON: Final = {"content-type": "application/json"}
STOPS: Final = ("canceled", "cancelled", "killed")
"""The messages of node and SDK. A job may use the status 409 for a failure of its own."""

Call = Callable[..., Awaitable[Any]]

through_worker: Final[list[Callable[[str, list[Any]], Any]]] = []
"""In the process of a job, this makes the calls."""
_checked_rules: Final = set[str]()


def ask(call: Call, *arguments: Any) -> Any:
    if through_worker:
        return through_worker[0](call.__name__, list(arguments))
    return current_node().run(lambda node: call(node, *arguments), needs_handlers=call is result)


async def aask(call: Call, *arguments: Any) -> Any:
    if through_worker:
        return await asyncio.to_thread(ask, call, *arguments)
    return await current_node().arun(lambda node: call(node, *arguments))


def now_s() -> float:
    with suppress(ConfigurationError):  # A service over HTTP has no node.
        return current_node().time()
    return time.time()


def has_real_node() -> bool:
    with suppress(ConfigurationError):
        return not current_node().is_virtual
    return False


def is_virtual() -> bool:
    with suppress(ConfigurationError):
        return current_node().is_virtual
    return False


async def send(node: EmbeddedNode, job: dict[str, Any]) -> str:
    """Enqueue what `Task` has prepared. Returns the id."""
    named: dict[str, Any] = {"headers": dict(JSON)}
    delay_s = job["after_s"] if job["at_s"] is None else max(0, job["at_s"] - now_s())
    if delay_s:
        named["send_delay"] = timedelta(seconds=delay_s)
    if job["expires_s"] is not None:
        named["headers"][EXPIRY_HEADER] = repr(now_s() + delay_s + job["expires_s"])
    if (rule := job["rule"]) is not None:
        named["scope"] = rule["pattern"]
        await _create_if_missing(node, rule)
    (service, handler), body = job["target"], job["arguments"].encode()
    sent = await node.client.generic_send(
        service, handler, body, idempotency_key=job["key"], **named
    )
    return sent.invocation_id


async def _create_if_missing(node: EmbeddedNode, rule: dict[str, Any]) -> None:
    """A caller may be deployed before its workers. Without the rule, its jobs would all start."""
    if rule["pattern"] not in _checked_rules:
        with suppress(restate.HttpError):  # The rule exists, or only workers may create it.
            new = rule | {"precondition": {"type": "does_not_exist"}}
            await node.admin("PUT", "/limits/rules", [new])
        _checked_rules.add(rule["pattern"])


async def result(node: EmbeddedNode, job_id: str, timeout_s: float | None) -> Any:
    return await node.result(job_id, timeout_s)


async def id_of_key(node: EmbeddedNode, service: str, handler: str, key: str) -> str:
    """The id that a job without limits gets, if it is sent with this key."""
    named = {"service": service, "handler": handler, "idempotencyKey": key}
    found = await node.request(
        "POST", "/restate/lookup", named | {"target": "idempotentInvocation"}
    )
    return found["invocationId"]


async def record_start(node: EmbeddedNode, service: str, handler: str, key: str) -> None:
    """The record is a call of an empty handler, with the job's unique id as its key. A step before
    the job's own would also mark the jobs that still wait for a thread.
    """
    if await status(node, await id_of_key(node, service, handler, key)) is not None:
        raise restate.TerminalError("the job was interrupted, and has rerun_after_crash=False")
    await node.client.generic_send(service, handler, b"{}", idempotency_key=key, headers=dict(JSON))


async def journal(node: EmbeddedNode, job_id: str) -> Any:
    return await node.admin("GET", f"/invocations/{quote(job_id, safe='')}/journal")


async def cancel(node: EmbeddedNode, job_id: str) -> bool:
    return await node.cancel(job_id)


async def status(node: EmbeddedNode, job_id: str) -> str | None:
    try:
        found = await node.request("GET", f"/restate/invocation/{quote(job_id, safe='')}/status")
    except restate.HttpError as error:
        if error.status_code == 404:
            return None
        raise
    if "error" in found:
        error = found["error"]
        return "cancelled" if error["code"] == 409 and error["message"] in STOPS else "failed"
    if found["stage"] != "started":
        return "waiting" if found["stage"] == "created" else "succeeded"
    # That stage includes the backlog. The journal gets a second entry soon after the job begins.
    with suppress(restate.HttpError):  # No role `read`, or a test, which has no backlog.
        if len((await journal(node, job_id))["entries"]) == 1:
            return "waiting"
    return "started"
