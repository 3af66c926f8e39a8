"""The node, as a program with asyncio uses it. It may be embedded, or one of a cluster."""

from __future__ import annotations

import asyncio
import json
import re
import secrets
from collections.abc import AsyncGenerator, Mapping
from datetime import timedelta, tzinfo
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode

from restate_node.client.api.client import IngressClient, SdkResponse, percent_encoded
from restate_node.client.api.invocations import LISTED_DEFAULT, InvocationInfo, Status
from restate_node.client.api.schedules import (
    CatchUp,
    Handler,
    Overlap,
    call_of,
    duration_of,
    zone_of,
)
from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.errors import ConfigurationError, OutcomeUnknownError
from restate_node.client.host.recycling import RequestLimit
from restate_node.client.steps.callees import Callee
from restate_node.client.streams.reader import read_stream
from restate_node.client.streams.relay import StreamRelay, open_relay
from restate_node.runtime.terminal import visible
from restate_node.types.execution.jobs import ON_WORKER_FIELD, STATUS_PARAMETER
from restate_node.types.execution.streams import StreamEvent
from restate_node.types.workers.link import ADMIN, IDLE, METRICS

if TYPE_CHECKING:
    from restate import RestateClient

JSON: Final = "application/json"
APPLY_BATCH: Final = "/internal/batches/apply"
BATCH_BITS: Final = 52
"""The size of a random batch id below `batches.BULK_STOPS`. A batch acts once, however
often it is sent."""
NOT_READY: Final = 470
RESOLVES: Final = re.compile("/?restate/(a|awakeables)/[^/]+/resolve")
REPEATABLE: Final = ("GET", "HEAD", "PUT")
"""The methods of admin requests that are retried when the link is lost. Others could act twice."""


class EmbeddedNode:
    """The client of an embedded node or of a cluster. Its requests outlast the loss of a node. All
    methods share these exceptions.

    Raises:
        ConfigurationError: An argument is wrong.
        NotSentError: No node can be reached.
        OutcomeUnknownError: The request was sent, but not answered.
        restate.HttpError: The node has refused the request, or the call has failed.
    """

    def __init__(
        self, link: ReconnectingClient, ingress: IngressClient, client: RestateClient
    ) -> None:
        self._link = link
        self._ingress = ingress
        self.client = client
        """The SDK's own client, for calls and sends."""

    @property
    def pid(self) -> int:
        """The process id of an embedded node, which changes at each restart. 0 for a cluster."""
        return self._link.node_pid

    async def idle(self) -> None:
        """Wait until every invocation of the application is completed or paused.

        This includes invocations from earlier runs of the program. It also waits for delayed calls,
        sleeps and promises, so use `asyncio.timeout` to set a limit.
        """
        self._link.note_wait()
        answer = await self._link.ask("GET", IDLE)
        SdkResponse(answer.status, answer.body).checked()

    async def result(self, invocation_id: str, timeout_s: float | None = None) -> Any:
        """Wait for the result of a sent call.

        Args:
            invocation_id: The `invocation_id` of what a send has returned.
            timeout_s: The longest wait. With 0, only an existing result is returned.

        Returns:
            Its JSON value, or bytes if it is no JSON.

        Raises:
            restate.HttpError: The call has failed, or with 404, is not retained.
            TimeoutError: It has not ended in time, and goes on.
        """
        path = f"/restate/invocation/{_segment(invocation_id)}"
        RequestLimit.note_invocation(invocation_id, is_awaited=True)
        if timeout_s is not None and timeout_s <= 0:
            answer = await self._ingress.request("GET", f"{path}/output", {}, b"")
            if answer.status_code == NOT_READY:
                raise TimeoutError
        else:
            callee = Callee(invocation_id, partial(self._is_under_way, path))
            async with asyncio.timeout(timeout_s), self._ingress.calling(callee):
                answer = await self._ingress.request("GET", f"{path}/attach", {}, b"")
        value = answer.checked().content
        if (codec := getattr(self.client, "journal_codec", None)) is not None:
            value = await codec.decode(value)
        try:
            return json.loads(value.decode()) if value else None
        except ValueError:
            return value

    async def request(self, method: str, path: str, document: object = None) -> Any:
        """Use a route of the ingress that the SDK's client lacks.

        Args:
            method: The HTTP method.
            path: Such as `/restate/awakeables/ID/resolve`.
            document: A JSON value, or `None` for no body. The application's codec applies only to
                the value of an awakeable.

        Returns:
            The decoded JSON, or `None` for an empty response.
        """
        body, codec = _json(document), getattr(self.client, "journal_codec", None)
        if codec is not None and RESOLVES.fullmatch(path):
            body = codec.encode(body)
        headers = {"content-type": JSON} if body else {}
        return _document(await self._ingress.request(method, path, headers, body))

    async def admin(self, method: str, path: str, body: object = None) -> Any:
        """Use any route of the admin API. After a lost connection, only reads and `PUT` are
        repeated.

        Args:
            method: The HTTP method.
            path: Such as `/query`.
            body: A JSON value, or `None` for no body.

        Returns:
            The decoded JSON, or `None` for an empty response.
        """
        method, path = method.upper(), percent_encoded(f"/{path.removeprefix('/')}")
        may_repeat = method in REPEATABLE or path == "/query"
        return _document(await self._admin(method, path, body, may_repeat=may_repeat))

    async def metrics(self) -> str:
        """The node's metrics in the text format of Prometheus, for the application to serve."""
        answer = await self._link.ask("GET", METRICS)
        return SdkResponse(answer.status, answer.body).checked().text

    async def invocations(
        self,
        *,
        service: str | None = None,
        handler: str | None = None,
        key: str | None = None,
        status: Status | None = None,
        limit: int = LISTED_DEFAULT,
    ) -> list[InvocationInfo]:
        """List invocations.

        Args:
            service: The name of their service.
            handler: The name of their handler.
            key: The key of their object or workflow.
            status: As in `restatectl invocations list`: a cancelled or killed call is `stopped`.
            limit: The most to return, by default 100.

        Returns:
            The newest invocations that match all arguments.
        """
        given = {"service": service, "handler": handler, "key": key, "status": status}
        query = {name: value for name, value in given.items() if value is not None}
        answer = await self._admin("GET", f"/invocations?{urlencode(query | {'limit': limit})}")
        return [InvocationInfo.of(one) for one in _document(_blamed(answer))["invocations"]]

    def stream(
        self, invocation_id: str, *, after: str | None = None, status: bool = False
    ) -> AsyncGenerator[StreamEvent]:
        """Read an invocation's stream.

        Args:
            invocation_id: The `invocation_id` of what a send has returned.
            after: The id of the last event that the reader has.
            status: Whether to add `status` events.

        Yields:
            Its events, up to `end`.
        """
        path = f"/restate/invocation/{_segment(invocation_id)}/stream"
        RequestLimit.note_invocation(invocation_id, is_awaited=True)
        return read_stream(self._link, f"{path}?status=true" if status else path, after or "")

    async def relay(self, invocation_id: str, headers: Mapping[str, str]) -> StreamRelay:
        """Pass an invocation's stream on to a browser.

        Args:
            invocation_id: The `invocation_id` of what a send has returned.
            headers: The headers of the browser's request.

        Returns:
            The status, the headers and the body of the response.
        """
        path = f"/restate/invocation/{_segment(invocation_id)}/stream?status=true"
        RequestLimit.note_invocation(invocation_id, is_awaited=True)
        return await open_relay(self._link, path, headers)

    async def cancel(self, invocation_id: str) -> bool:
        """Cancel an invocation, whose handler may then compensate. It is never cancelled twice,
        which would interrupt that compensation.

        Args:
            invocation_id: The `invocation_id` of what a send has returned.

        Returns:
            False if it has ended, is unknown, or was cancelled before.
        """
        subjects = [{"id": _segment(invocation_id)}]
        part = {"action": "cancel", "batch": secrets.randbits(BATCH_BITS), "subjects": subjects}
        results = _document(await self._admin("POST", APPLY_BATCH, part))
        if results["refusals"]:
            refusal = results["refusals"][0]
            kind = OutcomeUnknownError if refusal.get("is_unconfirmed") else ConfigurationError
            raise kind(visible(refusal["error"]))
        return results["done"] == 1

    async def schedule(
        self,
        name: str,
        handler: Handler,
        *,
        cron: str | None = None,
        every: timedelta | None = None,
        key: str | None = None,
        arg: object = None,
        time_zone: str | tzinfo | None = None,
        overlap: Overlap | None = None,
        catch_up: CatchUp = "last",
        jitter: timedelta | None = None,
        scope: str | None = None,
        limit_key: str | None = None,
    ) -> None:
        """Create or update the schedule with this name, so each start of a program may do it. One
        that an operator has paused stays paused.

        Args:
            name: Identifies the schedule.
            handler: The handler to call.
            cron: A cron expression. Give this or `every`.
            every: An interval of at least a second.
            key: The key of the handler's object or workflow.
            arg: The handler's argument.
            time_zone: The time zone of `cron`, as a name or a `ZoneInfo`. By default UTC.
            overlap: If the previous run has not ended: `skip`, `queue`, `allow` or `cancel`.
            catch_up: Which missed runs are made up for: `none`, `last` or `all`.
            jitter: The longest random delay of a run.
            scope: The scope whose limits apply to the runs.
            limit_key: Their limit key within that scope.
        """
        if arg is not None and getattr(self.client, "journal_codec", None) is not None:
            raise ConfigurationError(
                "the codec of the application cannot encode arg=: leave it out"
            )
        rule = {"cron": cron, "every": duration_of("every", every), "time_zone": zone_of(time_zone)}
        given = {"name": name, **rule, "overlap": overlap, "catch_up": catch_up}
        given |= {"jitter": duration_of("jitter", jitter), "scope": scope, "limit_key": limit_key}
        definition = {field: value for field, value in given.items() if value is not None}
        definition |= call_of(handler, key, arg)
        answer = await self._admin("POST", "/schedules", definition)
        if answer.status_code == 409:
            answer = await self._admin("PUT", f"/schedules/{_segment(name)}", definition)
        _blamed(answer).checked()

    async def unschedule(self, name: str) -> bool:
        """Remove a schedule.

        Args:
            name: As given to `schedule`.

        Returns:
            False if there is none with this name.
        """
        answer = await self._admin("DELETE", f"/schedules/{_segment(name)}")
        return answer.status_code != 404 and bool(_blamed(answer).checked())

    async def _is_under_way(self, path: str) -> bool:
        """Whether a worker runs the invocation at this path, or its outcome is there."""
        found = await self.request("GET", f"{path}/status?{STATUS_PARAMETER}=true")
        return ON_WORKER_FIELD in found or found["stage"] == "completed"

    async def _admin(
        self, method: str, path: str, document: object = None, *, may_repeat: bool = True
    ) -> SdkResponse:
        body = _json(document)
        headers = [("accept", JSON), *([("content-type", JSON)] if body else [])]
        answer = await self._link.ask(method, ADMIN + path, headers, body, may_repeat=may_repeat)
        return SdkResponse(answer.status, answer.body)


def _segment(text: object) -> str:
    if not (isinstance(text, str) and text):
        raise ConfigurationError(f"{text!r} is neither a name nor an id: give one as text")
    return quote(text, safe="", errors="replace")


def _json(document: object) -> bytes:
    try:
        return b"" if document is None else json.dumps(document).encode()
    except (TypeError, ValueError) as error:
        raise ConfigurationError(
            f"an argument cannot be sent as JSON ({error}): change it"
        ) from None


def _blamed(answer: SdkResponse) -> SdkResponse:
    """Return the response, or raise ConfigurationError if the node has rejected an argument."""
    if answer.status_code in (400, 422):
        raise ConfigurationError(visible(json.loads(answer.content)["message"]))
    return answer


def _document(answer: SdkResponse) -> Any:
    return json.loads(answer.content) if answer.checked().content else None
