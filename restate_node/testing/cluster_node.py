"""Lets a test's cluster stand in for an embedded node, for `restate.client` and for `Tasks`.

Blocking code runs on the loop here, so it cannot wait. Its send gets an id at once, and is
submitted in the background. Each later request of the test waits for that.
"""

# pyright: reportPrivateUsage=false

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextlib import contextmanager, nullcontext
from contextvars import Context
from itertools import takewhile
from typing import Any, Final, TypeVar, cast
from urllib.parse import parse_qsl, unquote, urlsplit

from restate_node.client.api.client import SdkResponse
from restate_node.client.api.node import EmbeddedNode
from restate_node.client.api.open_nodes import LoopNode, test_clusters
from restate_node.client.sdk import python_sdk
from restate_node.roles.http_ingress.responses import failure_answer, status_answer
from restate_node.runtime.waiters import shielded
from restate_node.testing.client import Client, _invocations
from restate_node.testing.errors import NotFound, NotPossible, NotRegistered
from restate_node.testing.virtual_time import VirtualTime
from restate_node.types.execution.invocations import (
    WORKFLOW_ALREADY_INVOKED,
    Failure,
    Outcome,
    id_text,
)
from restate_node.types.execution.targets import TargetKind
from restate_node.types.messages.invocations import AttachStatus

Result = TypeVar("Result")

CANNOT_WAIT: Final = (
    "blocking code cannot wait on the event loop of the test: await the async form, such as aresult"
)


class ClusterNode:
    """Stands in for `EmbeddedNode` in a test, with the methods that `Tasks` calls."""

    def __init__(self, cluster: Client) -> None:
        self._cluster = cluster
        self._application: object = None
        self._client: Any = None
        self._deferred: dict[asyncio.Task[object], None] = {}
        self.is_blocking = False

    @contextmanager
    def offered(self, time: VirtualTime | None) -> Generator[None]:
        test_clusters.append(one := _Offered(self, time))
        try:
            yield
        finally:
            test_clusters.remove(one)
            for task in self._deferred:
                task.cancel()

    async def set_up(self, application: object) -> None:
        self._application, self._client = application, None
        await python_sdk.set_up_services(application, self)

    async def deferred_sends(self) -> None:
        """Wait until the sends of blocking code are stored. Raises their errors."""
        if self.is_blocking:
            raise NotPossible(CANNOT_WAIT)
        own = asyncio.current_task()  # Such a send waits for the earlier ones, to keep their order.
        earlier = list(takewhile(lambda task: task is not own, self._deferred))
        for task in earlier:
            try:
                await shielded(task)
            finally:
                if task.done():
                    self._deferred.pop(task, None)

    @property
    def client(self) -> Any:
        if self._client is None:
            self._client = _at_once(python_sdk.new_client(self, self._application, nullcontext))
        return self._client

    async def post(self, path: str, headers: Mapping[str, str], content: bytes) -> SdkResponse:
        """Answer a POST request of the SDK's client, in place of its HTTP client."""
        url, fields = urlsplit(path), {name.lower(): value for name, value in headers.items()}
        parts, scope = list(map(unquote, url.path.split("/"))), None
        if parts[:2] == ["restate", "scope"]:
            scope, is_send, parts = parts[2], parts[3] == "send", parts[4:]
        elif is_send := parts[-1] == "send" and not self._is_handler(parts):
            parts.pop()
        delay_ms = dict(parse_qsl(url.query)).get("delay")
        key, limit_key = (
            fields.pop("idempotency-key", None),
            fields.pop("x-restate-limit-key", None),
        )
        delay_s = None if delay_ms is None else int(delay_ms) / 1000
        made, _ = await self._cluster._make(
            "/".join(parts),
            None,
            delay_s,
            key,
            fields,
            scope=scope,
            limit_key=limit_key,
            body=content,
        )
        submit = self._cluster._ask(lambda node: _invocations(node).submit(made, wait=not is_send))
        if is_send and self.is_blocking:
            self._deferred[asyncio.create_task(submit, context=Context())] = None
        elif is_send:
            await submit
        else:
            done = await submit
            is_repeated = made.target.kind is TargetKind.WORKFLOW_RUN and not done.is_new
            return _response(WORKFLOW_ALREADY_INVOKED if is_repeated else done.outcome)
        return SdkResponse(202, json.dumps({"invocationId": id_text(made.id)}).encode())

    async def result(self, invocation_id: str, timeout_s: float | None = None) -> Any:
        raw_id, waits = self._cluster.invocation(invocation_id).raw_id, timeout_s != 0
        await self.deferred_sends()
        async with asyncio.timeout(timeout_s or None):
            attached = await self._cluster.attach_to(raw_id, wait=waits)
        if attached.status is AttachStatus.NOT_READY:
            raise TimeoutError
        value = _response(attached.outcome).content
        if (codec := getattr(self.client, "journal_codec", None)) is not None:
            value = await codec.decode(value)
        return json.loads(value) if value else None

    async def cancel(self, invocation_id: str) -> bool:
        invocation = self._cluster.invocation(invocation_id)
        try:
            if (await invocation.status()).status == "completed":
                return False
            await invocation.cancel()
        except (NotFound, NotPossible):
            if self.is_blocking:
                raise
            return False
        return True

    async def admin(self, _method: str, path: str, _body: Any = None) -> Any:
        raise SdkResponse(404, f"the cluster of a test lacks {path}".encode()).error()

    async def request(self, _method: str, path: str) -> Any:
        """Answer `GET /restate/invocation/ID/status`, the only supported request."""
        raw_id = self._cluster.invocation(path.split("/")[3]).raw_id
        attached = await self._cluster.attach_to(raw_id, wait=False)
        if attached.status is AttachStatus.NOT_FOUND:
            _response(None)
        return json.loads(status_answer(attached, (), is_job=True).body)

    def _is_handler(self, parts: list[str]) -> bool:
        """Whether the path segments `parts` end in a handler's name, which may itself be `send`."""
        for machine in self._cluster._machines.ready:
            assert machine.node is not None, "a machine that is ready has a node"
            try:
                return self._cluster._handler(machine.node, "/".join(parts))[1] in (None, parts[1])
            except NotRegistered:
                break
        return False


class _Offered(LoopNode):
    def __init__(self, node: ClusterNode, time: VirtualTime | None) -> None:
        super().__init__(cast(EmbeddedNode, node), asyncio.get_running_loop())
        self._cluster_node = node
        self._time = time
        self.is_virtual = time is not None

    def run(
        self, call: Callable[[EmbeddedNode], Awaitable[Result]], *, needs_handlers: bool = False
    ) -> Result:
        if not self.is_on_loop():
            return super().run(call)
        self._cluster_node.is_blocking = True
        try:
            return _at_once(call(self._node))
        finally:
            self._cluster_node.is_blocking = False

    def time(self) -> float:
        return super().time() if self._time is None else self._time.unix_ms() / 1000


def _at_once(call: Awaitable[Result]) -> Result:
    """Run a coroutine without an event loop. Raises NotPossible if it has to wait."""
    steps = call.__await__()
    try:
        next(steps)
    except StopIteration as end:
        return end.value
    steps.close()
    raise NotPossible(CANNOT_WAIT)


def _response(outcome: Outcome | None) -> SdkResponse:
    """Convert an outcome to a response. Raises the SDK's `HttpError` for a failure."""
    outcome = outcome or Failure(404, "not found")
    if isinstance(outcome, Failure):
        raise SdkResponse(outcome.code, failure_answer(outcome, ()).body).error()
    return SdkResponse(200, bytes(outcome.value))
