"""Parses the paths of the ingress.

    /{service}/{handler}[/send]   /{object}/{key}/{handler}[/send]     call, send
    /restate/call/…   /restate/send/…                                  the same, explicit
    /restate/scope/{scope}/call|send/…                                 the same, in a scope
    /restate/invocation/{id}/attach|output|status                      outcome or status
    /restate/invocation/{service}[/{key}]/{handler}/{idempotency-key}/attach|output|status
    /restate/workflow/{name}/{key}/attach|output|status
    /restate/invocation/…/stream|stream-address   /restate/workflow/…  its stream
    /restate/streams/{id}/{secret}                                     an address of a stream
    /restate/attach|output|status/{id}
    /restate/attach|output|status|lookup                               the body names the invocation
    /restate/awakeables/{id}/resolve|reject   /restate/a/…             complete an awakeable
    /restate/health

`/A/b/send` is either a send to handler `b` of a service, or a call of `send` on the object `b`. The
type of the service in the schema decides.

Each kind of path declares the role that it needs; None means that it is open to all.

Keys are percent-decoded. Names are not, because they contain no character that needs encoding.
Slashes at the start and end of a path are ignored: `/A/b/` is `/A/b`, because clients often join a
base URL and a path with one slash too many.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import ClassVar, Final, TypeAlias
from urllib.parse import unquote_to_bytes

import msgspec
from msgspec.structs import replace

from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.invocations import RawInvocationId, parse_id_text
from restate_node.types.execution.scopes import parse_scope
from restate_node.types.execution.targets import ServiceType

PATH_BYTES_MAX: Final = 64 * 1024
_CALL_EXPECTED = (
    "bad path, expected either /:service-name/:handler or /:object-name/:object-key/:handler"
)
_EXPLICIT_EXPECTED = (
    "bad path, expected /restate/call/:service/:handler, /restate/send/:service/:handler, or with "
    "a key /restate/call/:object/:key/:handler, /restate/send/:object/:key/:handler"
)
_INVOCATION_EXPECTED = (
    "bad path, expected /restate/invocation/:invocation_id or "
    "/restate/invocation/:invocation_target/:idempotency_key, and behind it /attach, /output or "
    "/status"
)
_WORKFLOW_EXPECTED = (
    "bad path, expected /restate/workflow/:workflow_name/:workflow_key, and behind it /attach, "
    "/output or /status"
)
_AWAKEABLE_EXPECTED = (
    "bad path, expected either /restate/awakeables/:id/resolve or /restate/awakeables/:id/reject"
)
_BY_ID_EXPECTED = (
    "bad path, expected /restate/attach/:invocation_id, /restate/output/:invocation_id or "
    "/restate/status/:invocation_id, or without an id and the invocation in the body"
)
_LOOKUP_EXPECTED = "bad path, expected /restate/lookup with the invocation in the body"
_SCOPE_EXPECTED = (
    "bad path, expected /restate/scope/:scope/call or /restate/scope/:scope/send, and behind it "
    "/:service/:handler or /:object/:key/:handler"
)


class BadPath(Exception):
    """The path is invalid. `status` is the status of the response."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class CallPath(msgspec.Struct, frozen=True, gc=False):
    """Run a handler. With `send`, do not wait for its outcome."""

    role: ClassVar[AccessRole | None] = AccessRole.INVOKE
    service: str
    key: str | None
    handler: str
    send: bool
    scope: str | None = None


class RequestedInfo(Enum):
    """The requested information about an invocation."""

    OUTCOME = "attach"
    """The outcome, when the invocation has ended."""
    OUTPUT = "output"
    """The outcome, if the invocation has already ended."""
    STATUS = "status"
    """Whether the invocation has started or ended."""
    ID = "lookup"
    STREAM = "stream"
    STREAM_ADDRESS = "stream-address"


class IdempotentCall(msgspec.Struct, frozen=True):
    """A call with an idempotency key."""

    service: str
    key: str | None
    handler: str
    idempotency_key: str
    scope: str | None = None


class WorkflowRun(msgspec.Struct, frozen=True):
    """The run of a workflow."""

    service: str
    key: str
    scope: str | None = None


InvocationName: TypeAlias = RawInvocationId | IdempotentCall | WorkflowRun


class InvocationPath(msgspec.Struct, frozen=True):
    """A request about an invocation."""

    role: ClassVar[AccessRole | None] = AccessRole.INVOKE
    invocation: InvocationName
    wanted: RequestedInfo


class LookupPath(msgspec.Struct, frozen=True):
    """A request whose body names the invocation."""

    role: ClassVar[AccessRole | None] = AccessRole.INVOKE
    wanted: RequestedInfo


class AwakeablePath(msgspec.Struct, frozen=True):
    """Complete an awakeable."""

    role: ClassVar[AccessRole | None] = AccessRole.INVOKE
    id: str
    resolve: bool


class SignedStreamPath(msgspec.Struct, frozen=True):
    """Read or write a stream. The secret replaces a token."""

    role: ClassVar[AccessRole | None] = None
    invocation: RawInvocationId
    secret: str


class HealthPath(msgspec.Struct, frozen=True):
    """Asks whether this node is ready, and for its services."""

    role: ClassVar[AccessRole | None] = None


_VERBS: Final = (
    RequestedInfo.OUTCOME.value,
    RequestedInfo.OUTPUT.value,
    RequestedInfo.STATUS.value,
    RequestedInfo.STREAM.value,
    RequestedInfo.STREAM_ADDRESS.value,
)
RequestPath: TypeAlias = (
    CallPath | InvocationPath | LookupPath | AwakeablePath | SignedStreamPath | HealthPath
)
TypeOf: TypeAlias = Callable[[str], ServiceType]
"""Returns the type of a service. Raises an exception if it is not registered."""


def parse_path(raw_path: bytes, type_of: TypeOf) -> RequestPath:
    """Parse a path. Raises BadPath, BadScope, and the exceptions of `type_of`."""
    if len(raw_path) > PATH_BYTES_MAX:
        raise BadPath(f"the path is longer than {PATH_BYTES_MAX} bytes", 414)
    path = raw_path.decode("latin-1")
    segments = path.strip("/").split("/")
    if len(segments) < 2:
        raise BadPath(f"bad path: {path[:256]}")
    if segments[0] == "restate":
        return _parse_reserved(segments[1], segments[2:], type_of)
    return _parse_call(segments, type_of)


def _parse_reserved(kind: str, rest: list[str], type_of: TypeOf) -> RequestPath:
    match kind:
        case "health":
            return HealthPath()
        case "call" | "send":
            return _parse_explicit(rest, type_of, _EXPLICIT_EXPECTED, send=kind == "send")
        case "invocation":
            return _parse_invocation(rest, type_of)
        case "workflow":
            return _parse_workflow(rest)
        case "awakeables" | "a":
            return _parse_awakeable(rest)
        case "attach" | "output" | "status":
            return _parse_by_id(kind, rest)
        case "streams" if len(rest) == 2:
            return SignedStreamPath(invocation_of_text(rest[0]), rest[1])
        case "lookup":
            if rest:
                raise BadPath(_LOOKUP_EXPECTED)
            return LookupPath(RequestedInfo.ID)
        case "scope":
            return _parse_scoped(rest, type_of)
        case _:
            raise BadPath("not found", 404)


def _parse_call(segments: list[str], type_of: TypeOf) -> CallPath:
    service, *rest = segments
    key = _decoded(rest.pop(0)) if type_of(service).is_keyed else None
    match rest:
        case [handler] if handler:
            return CallPath(service, key, handler, send=False)
        case [handler, "send"] if handler:
            return CallPath(service, key, handler, send=True)
        case _:
            raise BadPath(_CALL_EXPECTED)


def _parse_explicit(segments: list[str], type_of: TypeOf, expected: str, *, send: bool) -> CallPath:
    if len(segments) < 2 or not segments[0] or not segments[-1]:
        raise BadPath(expected)
    service, *rest = segments
    key = _decoded(rest.pop(0)) if type_of(service).is_keyed else None
    if len(rest) != 1:
        raise BadPath(expected)
    return CallPath(service, key, rest[0], send)


def _parse_scoped(segments: list[str], type_of: TypeOf) -> CallPath:
    match segments:
        case [name, "call" | "send" as verb, *rest]:
            scope = parse_scope(_decoded(name))
            call = _parse_explicit(rest, type_of, _SCOPE_EXPECTED, send=verb == "send")
            return replace(call, scope=scope)
        case _:
            raise BadPath(_SCOPE_EXPECTED)


def _parse_by_id(verb: str, rest: list[str]) -> InvocationPath | LookupPath:
    match rest:
        case []:
            return LookupPath(RequestedInfo(verb))
        case [text]:
            return InvocationPath(invocation_of_text(text), RequestedInfo(verb))
        case _:
            raise BadPath(_BY_ID_EXPECTED)


def _parse_invocation(segments: list[str], type_of: TypeOf) -> InvocationPath:
    if len(segments) < 2:
        raise BadPath(_INVOCATION_EXPECTED)
    if segments[-1] not in _VERBS:
        raise BadPath("not found", 404)
    wanted = RequestedInfo(segments[-1])
    if len(segments) == 2:
        return InvocationPath(invocation_of_text(segments[0]), wanted)
    service, *rest = segments[:-1]
    key = _decoded(rest.pop(0)) if type_of(service).is_keyed else None
    if len(rest) != 2:
        raise BadPath(_INVOCATION_EXPECTED)
    handler, idempotency_key = rest
    return InvocationPath(IdempotentCall(service, key, handler, _decoded(idempotency_key)), wanted)


def _parse_workflow(segments: list[str]) -> InvocationPath:
    match segments:
        case [service, key, verb] if verb in _VERBS:
            return InvocationPath(WorkflowRun(service, _decoded(key)), RequestedInfo(verb))
        case [_, _, *more] if more:
            raise BadPath("not found", 404)
        case _:
            raise BadPath(_WORKFLOW_EXPECTED)


def _parse_awakeable(segments: list[str]) -> AwakeablePath:
    match segments:
        case [awakeable, "resolve" | "reject" as verb]:
            return AwakeablePath(awakeable, verb == "resolve")
        case [_, _]:
            raise BadPath("not found", 404)
        case _:
            raise BadPath(_AWAKEABLE_EXPECTED)


def invocation_of_text(text: str) -> RawInvocationId:
    """Parse an invocation id. Raises BadPath."""
    try:
        return parse_id_text(text)
    except ValueError as error:
        raise BadPath(f"bad invocation id '{text[:64]}': {error}") from None


def _decoded(text: str) -> str:
    if "%" not in text:
        return text
    try:
        return unquote_to_bytes(text).decode()
    except UnicodeDecodeError:
        raise BadPath(f"bad path, cannot decode '{text[:64]}': it is not UTF-8") from None
