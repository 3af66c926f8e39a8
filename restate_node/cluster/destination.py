"""The destination of an attempt: the handler and deployment that it calls.

This module builds the HTTP request that begins the conversation with the SDK, and interprets
responses that refuse it.

    POST /invoke/<service>/<handler>   ─▶  200, content type of the same version: the conversation
    x-restate-service-key: <key>       ─▶  anything else: the attempt has failed
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from restate_node.protocol.invocation.handler_kinds import may_run_as
from restate_node.protocol.invocation.retry import BUSY, wait_asked_for_ms
from restate_node.protocol.schema_registration import deployment_at
from restate_node.runtime.service_addresses import without_credentials
from restate_node.runtime.services import (
    DispatchInfo,
    ExchangeBroken,
    FailureCause,
    Headers,
    RequestHead,
    ResponseHead,
    ServiceError,
    address_of,
)
from restate_node.runtime.watch import Watch
from restate_node.types.execution.attempts import (
    ATTEMPT_FAILED,
    PROTOCOL_VERSION_MAX,
    PROTOCOL_VERSION_MIN,
    UNSUPPORTED_MEDIA_TYPE,
    AttemptFailure,
    ErrorCode,
)
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.execution.progress import PinnedDeployment
from restate_node.types.execution.schema import (
    CONNECTED,
    Deployment,
    HandlerDefaults,
    ProtocolMode,
    ResolvedHandler,
    Schema,
)
from restate_node.types.execution.targets import Target
from restate_node.types.workers.embedding import APPLICATION_URI

CONTENT_TYPE: Final = "application/vnd.restate.invocation.v"
KEY_HEADER: Final = "x-restate-service-key"
KEY_CHARACTERS_MAX: Final = 1024
"""The longest object key in a request's headers. Longer keys are left out: servers limit headers,
and answer 431."""
QUOTED_KEY_BYTES_MAX: Final = 2048
"""The size limit of the percent-encoded key in a header. Netty allows 8 KiB of headers, and the
signature repeats the key."""
BODY_SHOWN_MAX: Final = 300

_UNAVAILABLE: Final = (HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT)
"""The statuses with which a proxy answers if it cannot reach the service."""


class Destination:
    """The deployment and handler that attempts call, with the options for these attempts."""

    def __init__(
        self, deployment: Deployment, handler: ResolvedHandler, protocol_version: int, *, pins: bool
    ) -> None:
        self.deployment = deployment
        self.handler = handler
        self.protocol_version = protocol_version
        self.pin = PinnedDeployment(deployment.id, protocol_version) if pins else None
        """The first entries pin the invocation to this deployment. Before that, another attempt may
        use a newer one."""
        self.address = address_of(deployment)
        self.is_bidirectional = deployment.mode is ProtocolMode.BIDIRECTIONAL
        self.has_workers = deployment.uri.startswith((CONNECTED, APPLICATION_URI))
        self.may_overflow = pins and deployment.is_connected
        self.has_state = handler.kind.is_keyed
        self.content_type = f"{CONTENT_TYPE}{protocol_version}"
        """The content type of the request, and of a response that accepts it."""
        self._path = f"/invoke/{handler.service}/{handler.handler}"
        self._first_headers = ("content-type", self.content_type), ("accept", self.content_type)
        self._last_headers = tuple(deployment.additional_headers.items())
        self._accepted: ResponseHead | None = None

    @property
    def shown_uri(self) -> str:
        """The address without credentials, for failures and traces."""
        return without_credentials(self.deployment.uri)

    def head(
        self,
        invocation: RawInvocationId,
        key: str = "",
        trace: Headers = (),
        dispatch: DispatchInfo | None = None,
    ) -> RequestHead:
        """Build the HTTP request head for an attempt.

        The key header lets proxies route all calls of an object to one instance, and the signature
        covers it. SDKs continue the trace in the spans of their handlers.
        """
        own: Headers = (("x-restate-invocation-id", id_text(invocation)),)
        quoted = quote(key, safe="") if 0 < len(key) <= KEY_CHARACTERS_MAX else ""
        if 0 < len(quoted) <= QUOTED_KEY_BYTES_MAX:
            own += ((KEY_HEADER, quoted),)
        else:
            key = ""
        headers = self._first_headers + own + trace + self._last_headers
        return RequestHead("POST", self._path, headers, key, dispatch)

    def adopt(self, head: RequestHead) -> RequestHead:
        """Adapt a request that was built for another version of the handler to this destination.

        The request gets this destination's protocol version.
        """
        return replace(head, headers=self._first_headers + head.headers[len(self._first_headers) :])

    def is_conversation(self, head: ResponseHead) -> bool:
        """Whether the response accepts the attempt, in the requested protocol version."""
        if head is self._accepted:  # a connection reuses the object for equal heads
            return True
        content_type = (head.header("content-type") or "").partition(";")[0].strip()
        if head.status == HTTPStatus.OK and content_type == self.content_type:
            self._accepted = head
        return head is self._accepted

    def refusal(self, head: ResponseHead, body: bytes, now_ms: int) -> AttemptFailure:
        """The failure for a response that rejects the attempt. `body` is the start of its body."""
        shown = body[:BODY_SHOWN_MAX].decode("utf-8", "replace").strip()
        content_type = head.header("content-type") or "none"
        text = (
            f"{self.shown_uri} answered {head.status} with content type {content_type} "
            f"instead of 200 with {self.content_type}: {shown}"
        )
        code, error_code = ATTEMPT_FAILED, ErrorCode.PROTOCOL_VIOLATION
        if head.status in _UNAVAILABLE:
            error_code = ErrorCode.UNREACHABLE
        elif head.status in BUSY:
            error_code = ErrorCode.BUSY
        elif head.status == UNSUPPORTED_MEDIA_TYPE:
            code, error_code = UNSUPPORTED_MEDIA_TYPE, ErrorCode.VERSION_REFUSED
        return AttemptFailure(
            code,
            " ".join(text.split()),
            next_retry_delay_ms=wait_asked_for_ms(
                head.status, head.header("retry-after"), head.header("date"), now_ms
            ),
            error_code=error_code,
        )


def failure_of_exchange(error: ServiceError) -> AttemptFailure:
    """The failure for an exchange that has ended early. A service that resets one stream is up."""
    if isinstance(error, ExchangeBroken) and error.cause is FailureCause.RESET:
        text = (
            f"{error}; the handler may have crashed: read the service's log; or a proxy's timeout "
            "has ended the request: see `restatectl docs services/behind-a-proxy`"
        )
        return AttemptFailure(ATTEMPT_FAILED, text, error_code=ErrorCode.SERVICE_ERROR)
    return AttemptFailure(ATTEMPT_FAILED, str(error), error_code=ErrorCode.UNREACHABLE)


class DestinationResolver:
    """Finds the destination of an attempt in the current schema."""

    def __init__(self, schema: Watch[Schema], defaults: Watch[HandlerDefaults]) -> None:
        self._current = schema
        self._current_defaults = defaults
        self._defaults: HandlerDefaults = defaults.value
        self._schema = schema.value
        self._found: dict[tuple[str, str, PinnedDeployment | None], Destination] = {}
        """A cache of the destinations in `_schema`. The number of its handlers bounds it."""

    def find(self, target: Target, pinned: PinnedDeployment | None) -> Destination | AttemptFailure:
        """Find the destination in the pinned deployment, or else in `Schema.deployment_for`."""
        schema, defaults = self._current.value, self._current_defaults.value
        if schema is not self._schema or defaults is not self._defaults:
            self._schema, self._defaults, self._found = schema, defaults, {}
        name = target.service, target.handler, pinned
        destination = self._found.get(name)
        if destination is None:
            destination = self._look_up(target, pinned)
            if isinstance(destination, Destination):
                self._found[name] = destination
        return destination

    def at(self, uri: str, target: Target, pinned: PinnedDeployment | None) -> Destination | None:
        """The destination in the deployment at `uri`. None if the invocation may not run there."""
        found = self.find(target, pinned)
        if isinstance(found, Destination) and found.deployment.uri == uri:
            return found
        deployment = deployment_at(self._schema, uri)
        if pinned is not None or deployment is None:
            return None
        found = self._look_up(target, PinnedDeployment(deployment.id, PROTOCOL_VERSION_MAX))
        if isinstance(found, AttemptFailure) or not may_run_as(target.kind, found.handler.kind):
            return None
        return Destination(deployment, found.handler, found.protocol_version, pins=True)

    def may_run(self, target: Target, destination: Destination) -> bool:
        """Whether the call's kind fits the code that the destination's deployment has now."""
        present = self._current.value.handler(
            target.service, target.handler, self._defaults, destination.deployment.id
        )
        return present is None or may_run_as(target.kind, present.kind)

    def _look_up(
        self, target: Target, pinned: PinnedDeployment | None
    ) -> Destination | AttemptFailure:
        schema, defaults = self._schema, self._defaults
        if pinned is None:
            handler = schema.accepted_handler(target.service, target.handler, defaults)
        else:
            handler = schema.handler(target.service, target.handler, defaults, pinned.deployment)
        deployment = None if handler is None else schema.deployment(handler.deployment)
        if handler is None or deployment is None:
            where = "" if pinned is None else f" in deployment {pinned.deployment}"
            text = f"{target.service}/{target.handler} is not registered{where}: register it"
            return AttemptFailure(500, text, error_code=ErrorCode.NO_DEPLOYMENT)
        version = min(PROTOCOL_VERSION_MAX, deployment.protocol_version_max)
        if pinned is not None and pinned.protocol_version <= deployment.protocol_version_max:
            version = pinned.protocol_version
        if version < max(PROTOCOL_VERSION_MIN, deployment.protocol_version_min):
            uri = without_credentials(deployment.uri)
            text = f"{uri} and this server have no protocol version in common"
            return AttemptFailure(500, text, error_code=ErrorCode.NO_DEPLOYMENT)
        destination = Destination(deployment, handler, version, pins=pinned is None)
        destination.may_overflow = destination.may_overflow and self._fits_all_versions(handler)
        return destination

    def _fits_all_versions(self, called: ResolvedHandler) -> bool:
        """Whether a call of this kind could run in each version of its handler."""
        schema, name = self._schema, (called.service, called.handler)
        versions = (schema.handler(*name, self._defaults, one) for one in schema.deployments)
        return all(may_run_as(called.kind, version.kind) for version in versions if version)
