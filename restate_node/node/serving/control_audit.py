"""Audits the methods of the control plane that change something.

All handlers pass through here. A method counts as a change unless its name begins with a verb that
only reads, so a new method cannot be forgotten.

The port knows how a caller was admitted, but not its name. `restatectl` reports its user and its
command, which the node cannot verify.
"""

from __future__ import annotations

import math
import re
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Final

import msgspec
from google.protobuf.message import Message

from restate_node.access.audit import TEXT_CHARACTERS_MAX, AuditRecord, audited
from restate_node.runtime.ports import Clock
from restate_node.runtime.real.control_plane.application import SENDER, RequestSender
from restate_node.runtime.real.control_plane.handlers import AnyHandler, UnaryHandler
from restate_node.runtime.service_addresses import without_credentials
from restate_node.types.messages.grpc_status import GrpcError
from restate_node.types.texts.decoding import UNDECODABLE

READS: Final = re.compile(
    r"(Get|List|Describe|Find|Plan|Explain|Query|Status|Verify|Read|Tail|Diagnose|Collect|Report"
    r"|ClusterHealth)(?![a-z])"
)
RELAY: Final = "CallAdminApi"
"""The method that relays an admin request. It is not audited here, because the admin route writes
the event."""
POLLED: Final = frozenset({"RetireNode"})
"""The methods that one command repeats until the work is done. Only the first call gets an
event."""
POLL_PAUSE_S_MAX: Final = 5.0
ITEMS_MAX: Final = 32
DEPTH_MAX: Final = 4
_SINGLE: Final = (Message, bytes, str, int, float)
"""The value types of protobuf fields that are not repeated. Descriptors tell that only since
protobuf 6."""
_SECRET: Final = re.compile(r"secret|token|password|credential")
SENDER_NAME: ContextVar[str] = ContextVar("sender_name")
"""The authenticated identity of the sender of a relayed request."""


class ControlAudit:
    """Writes the audit trail of the control plane."""

    def __init__(self, name_of: Callable[[RequestSender], str], clock: Clock) -> None:
        self._name_of = name_of
        self._clock = clock
        self._polled: tuple[object, float] = None, -math.inf

    def around(self, handler: AnyHandler) -> AnyHandler:
        """Wrap a handler, so that each change writes an audit event."""
        name = handler.method.name
        if READS.match(name):
            return handler
        inner: Any = handler.handle

        def relay(request: Message) -> Any:
            SENDER_NAME.set(self._name_of(SENDER.get()))
            return inner(request)

        if name == RELAY:
            return replace(handler, handle=relay)

        async def unary(request: Message) -> Any:
            with self._audited(name, request):
                return await inner(request)

        async def stream(request: Message) -> AsyncIterator[Any]:
            with self._audited(name, request):
                async for response in inner(request):
                    yield response

        if isinstance(handler, UnaryHandler):
            return replace(handler, handle=unary)
        return replace(handler, handle=stream)

    @contextmanager
    def _audited(self, method: str, request: Message) -> Generator[None]:
        sender, targets = SENDER.get(), list(_fields(request))
        change = AuditRecord(self._name_of(sender), sender.address, "restatectl", method, targets)
        change.details |= claims_of(sender)
        if getattr(request, "dry_run", False) or (method in POLLED and self._is_repeated(change)):
            yield
            return
        with audited(change):
            try:
                yield
            except Exception as error:
                change.result = "failed"
                change.details["status"] = (
                    error.code.name if isinstance(error, GrpcError) else "INTERNAL"
                )
                self._polled = None, -math.inf
                raise
            change.result = "ok"

    def _is_repeated(self, change: AuditRecord) -> bool:
        (last, at_s), now_s = self._polled, self._clock.monotonic()
        call = change.who, change.address, change.what, change.targets, dict(change.details)
        self._polled = call, now_s
        return call == last and now_s - at_s < POLL_PAUSE_S_MAX


def claims_of(sender: RequestSender) -> dict[str, str]:
    """The user and command that `restatectl` reports, which the node cannot verify."""
    claimed = {"user": sender.user, "command": sender.command}
    return {key: text[:TEXT_CHARACTERS_MAX] for key, text in claimed.items() if text}


class _AuditedFields(msgspec.Struct):
    """The fields of a JSON request that identify the target of a change, for the audit trail."""

    name: str | None = None
    uri: str | None = None
    arn: str | None = None
    deployment: str | None = None
    to: str | None = None


def _fields(message: Message, prefix: str = "") -> Iterator[str]:
    """Yield `name=value` for each number and name in a request, even if the value is 0.

    Byte fields are payloads and are left out. From a JSON document, only the names are shown. URLs
    lose their credentials.
    """
    if prefix.count(".") >= DEPTH_MAX:
        return
    for field in message.DESCRIPTOR.fields:
        if field.has_presence and not message.HasField(field.name):
            continue
        found: Any = getattr(message, field.name)
        for value in [found] if isinstance(found, _SINGLE) else list(found)[:ITEMS_MAX]:
            if isinstance(value, Message):
                yield from _fields(value, f"{prefix}{field.name}.")
            elif isinstance(value, bytes):
                if field.name == "json":
                    yield from _names_in(value)
            elif value is not False and value != "" and not _SECRET.search(field.name):
                yield f"{prefix}{field.name}={without_credentials(str(value))}"


def _names_in(document: bytes) -> Iterator[str]:
    with suppress(*UNDECODABLE):
        names = msgspec.structs.asdict(msgspec.json.decode(document, type=_AuditedFields))
        yield from (f"{key}={without_credentials(text)}" for key, text in names.items() if text)
