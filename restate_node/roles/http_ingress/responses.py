"""The responses of the ingress: status, headers and body.

    200  the outcome of the handler          x-restate-id, idempotency-expires, content-type
    4xx  {"code", "message", "source"}       x-restate-error-source: ingress | invocation

`source` tells a client whether the ingress rejected the request (`ingress`) or the handler failed
(`invocation`). Only in the second case the handler chose the status.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from restate_node.runtime.asgi import Receive, Send
from restate_node.types.execution.invocations import Failure, RawInvocationId, id_text
from restate_node.types.execution.jobs import ON_WORKER_FIELD, STATUS_PARAMETER
from restate_node.types.execution.large_values import LargeValue
from restate_node.types.execution.schedules import utc_of
from restate_node.types.messages.invocations import AttachReply, AttachStatus

JSON: Final = b"application/json"
STATUS_MIN: Final = 400
STATUS_MAX: Final = 999
FAILURE_STATUS: Final = 500
"""The status if a handler fails with a code that is not an HTTP error status."""

Headers = tuple[tuple[bytes, bytes], ...]


class IngressResponse(msgspec.Struct, frozen=True, gc=False):
    """A complete response, without the headers that every response has."""

    status: int
    body: bytes = b""
    headers: Headers = ()
    large: tuple[RawInvocationId, LargeValue] | None = None
    """The result of an invocation, which is sent piece by piece instead of `body`."""
    send_events: Callable[[Receive, Send], Awaitable[None]] | None = None
    """Sends a body whose length is not known. The caller MUST call it."""

    @property
    def body_bytes(self) -> int:
        return len(self.body) if self.large is None else self.large[1].size_bytes

    def with_result(self, invocation: RawInvocationId, large: LargeValue | None) -> IngressResponse:
        """A copy of this response with the large result as its body, if there is one."""
        return self if large is None else replace(self, body=b"", large=(invocation, large))


class IngressError(Exception):
    """The ingress rejects the request with this error."""

    def __init__(self, status: int, message: str, headers: Headers = ()) -> None:
        super().__init__(message)
        self.status = status
        self.headers = headers


def json_answer(status: int, content: Any, headers: Headers = ()) -> IngressResponse:
    """A response with a JSON body."""
    return IngressResponse(
        status, msgspec.json.encode(content), ((b"content-type", JSON), *headers)
    )


def refusal(refused: IngressError) -> IngressResponse:
    """The response for a rejected request."""
    content = {"code": refused.status, "message": str(refused), "source": "ingress"}
    headers = ((b"x-restate-error-source", b"ingress"), *refused.headers)
    return json_answer(refused.status, content, headers)


def error_answer(status: int, message: str) -> tuple[Headers, bytes]:
    """Headers and body for an error of the HTTP server, such as a malformed request."""
    answer = refusal(IngressError(status, message))
    return answer.headers, answer.body


def status_answer(
    attached: AttachReply, headers: Headers, *, is_job: bool = False
) -> IngressResponse:
    """The response to a status request: whether an invocation has started or ended."""
    content: dict[str, Any] = {"stage": "completed"}
    if attached.status is AttachStatus.NOT_READY:
        content["stage"] = "started" if attached.has_begun else "created"
    if is_job:
        content[STATUS_PARAMETER] = attached.job_status
        if attached.is_on_worker:
            content[ON_WORKER_FIELD] = True
    if isinstance(attached.outcome, Failure):
        content["error"] = _described(attached.outcome)
    return json_answer(200, content, headers)


def _described(failure: Failure) -> dict[str, Any]:
    content: dict[str, Any] = {"code": failure.code, "message": failure.message}
    if failure.metadata:
        content["metadata"] = dict(failure.metadata)
    return content


def failure_answer(failure: Failure, headers: Headers) -> IngressResponse:
    """The response for an invocation that failed terminally."""
    usable = STATUS_MIN <= failure.code <= STATUS_MAX
    content = {**_described(failure), "source": "invocation"}
    status = failure.code if usable else FAILURE_STATUS
    return json_answer(status, content, (*headers, (b"x-restate-error-source", b"invocation")))


def id_header(invocation: RawInvocationId) -> tuple[bytes, bytes]:
    return b"x-restate-id", id_text(invocation).encode()


def expiry_header(expires_at_ms: int) -> tuple[bytes, bytes]:
    """The time until which the outcome is kept, such as `2026-11-24T06:39:15.512+00:00`."""
    moment = utc_of(expires_at_ms)
    return b"idempotency-expires", moment.isoformat(timespec="milliseconds").encode()
