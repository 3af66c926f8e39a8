"""The SDK's typed client, with the link in the place of its HTTP client.

Each call carries a ticket, from which the node derives the id of its invocation. So the link can
repeat a call after the node's death, and it is the same invocation. Unlike an idempotency key, a
ticket also works for workflows, and for handlers that keep no outcome.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from string import punctuation
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.errors import ConfigurationError
from restate_node.client.host.recycling import RequestLimit
from restate_node.client.host.tracing import trace_headers
from restate_node.client.sdk import python_sdk
from restate_node.runtime.terminal import visible
from restate_node.types.workers.link import SERIES_BYTES, TICKET_BYTES, TICKET_HEADER

if TYPE_CHECKING:
    from restate import RestateClient

SERIES_CALLS: Final = 64
"""The length of a series: calls in a row that prefer one partition, and so share its writes."""
HEAD_BYTES_MAX: Final = 2 * 1024 * 1024
REASON_CHARACTERS_MAX: Final = 1000
SEND_TO_SERVICE: Final = re.compile("/[^/]+/[^/]+/send")
PHRASES: Final = {status.value: status.phrase for status in HTTPStatus}


@dataclass(frozen=True, slots=True)
class SdkResponse:
    """The parts of an HTTP response that the SDK's client reads."""

    status_code: int
    content: bytes

    @property
    def reason_phrase(self) -> str:
        return PHRASES.get(self.status_code, "")

    @property
    def text(self) -> str:
        return self.content.decode(errors="replace")

    def checked(self) -> SdkResponse:
        """Return this response, or raise its `error` if it is a failure."""
        if self.status_code >= HTTPStatus.BAD_REQUEST:
            raise self.error()
        return self

    def error(self) -> Exception:
        """The SDK's `HttpError`, with the reason in its text."""
        from restate import HttpError

        reason = self.text
        with suppress(ValueError, LookupError, TypeError):
            reason = str(json.loads(reason)["message"])
        error = HttpError(self.status_code, self.reason_phrase, self.text)
        if reason:
            error.args = (f"{str(error).rstrip(': ')}: {visible(reason[:REASON_CHARACTERS_MAX])}",)
        return error


class IngressClient:
    """Makes requests to the ingress of the node."""

    def __init__(self, link: ReconnectingClient, draw: Callable[[int], bytes] = os.urandom) -> None:
        """Create a client on the link. `draw(n)` must return `n` random bytes."""
        self._link = link
        self._draw = draw
        self.calling = link.calling
        self._count = 0
        self._series = b""

    async def post(self, path: str, headers: Mapping[str, str], content: bytes) -> SdkResponse:
        """Send a POST request to the ingress. The SDK calls this as on its own HTTP client."""
        return (await self.request("POST", path, headers, content)).checked()

    async def request(
        self, method: str, path: str, headers: Mapping[str, str], content: bytes
    ) -> SdkResponse:
        """Send a request to the ingress. Raises EmbeddingError."""
        fields = {name.lower(): value for name, value in headers.items()}
        if fields.get("idempotency-key") == "":
            raise ConfigurationError(
                "the idempotency key is empty, so all such calls would share one result: "
                "give a key, or None"
            )
        if "traceparent" not in fields:
            fields = trace_headers() | fields
        fields |= {TICKET_HEADER: self._new_ticket(), "content-length": str(len(content))}
        target = f"/{path.removeprefix('/')}"
        _check_head(target, fields)
        if not target.isascii():
            target = percent_encoded(target)
        answer = await self._link.ask(method, target, list(fields.items()), content)
        if RequestLimit.is_reached and answer.status == HTTPStatus.ACCEPTED:
            _note_send(target, fields, answer.body)
        return SdkResponse(answer.status, answer.body)

    def _new_ticket(self) -> str:
        drawn = self._draw(TICKET_BYTES)
        if self._count % SERIES_CALLS == 0:
            self._series = drawn[:SERIES_BYTES]
        self._count += 1
        return (self._series + drawn[SERIES_BYTES:]).hex()


def _note_send(target: str, fields: Mapping[str, str], answer: bytes) -> None:
    """After a send without any key, tell `RequestLimit` that no request awaits the invocation.

    Without a key, no later call can queue behind the invocation or join it.
    """
    if SEND_TO_SERVICE.fullmatch(target) and "idempotency-key" not in fields:
        RequestLimit.note_invocation(json.loads(answer)["invocationId"], is_awaited=False)


def percent_encoded(target: str) -> str:
    """Percent-encode the non-ASCII text of a target, which the node would read as Latin-1.

    Delimiters and existing escapes stay.
    """
    return quote(target, safe=punctuation)


def _check_head(path: str, fields: Mapping[str, str]) -> None:
    """Reject a path or header for which the node would close the link on each retry."""
    try:
        size_bytes = len("".join((path, *fields, *fields.values())).encode())
    except (TypeError, UnicodeError):
        raise ConfigurationError("a key or a header is not valid text: correct it") from None
    if size_bytes > HEAD_BYTES_MAX:
        raise ConfigurationError(f"key and headers exceed {HEAD_BYTES_MAX} bytes: shorten them")


async def sdk_client(ingress: IngressClient, application: object) -> RestateClient:
    """Create the SDK's client, with the application's codec. Raises EmbeddingError."""
    try:
        return await python_sdk.new_client(
            ingress, application, ingress.calling, ConfigurationError
        )
    except python_sdk.UnsupportedSdkError as error:
        raise ConfigurationError(str(error)) from error
