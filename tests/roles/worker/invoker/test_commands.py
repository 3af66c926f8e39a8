"""Which commands handlers may send, and the targets of their calls."""

from __future__ import annotations

from random import Random
from typing import Final

import pytest

from restate_node.protocol.sticky_keys import Locality
from restate_node.roles.worker.invoker.commands import CommandRefused, check, look_up
from restate_node.types.execution.attempts import ErrorCode
from restate_node.types.execution.invocations import partition_key_of_id
from restate_node.types.execution.journal import FIRST_CUSTOM, MessageType
from restate_node.types.execution.journal_commands import Call
from restate_node.types.execution.schema import (
    Deployment,
    Handler,
    HandlerDefaults,
    HttpVersion,
    ProtocolMode,
    Schema,
    Service,
)
from restate_node.types.execution.targets import TargetKind
from restate_node.types.ids import Version

DEFAULTS: Final = HandlerDefaults()
READ: Final = MessageType.GET_LAZY_STATE_COMMAND
WRITE: Final = MessageType.SET_STATE_COMMAND
PROMISE: Final = MessageType.PEEK_PROMISE_COMMAND


def everywhere(_: int) -> Locality:
    return Locality.REMOTE


def schema() -> Schema:
    """A service, an object and a workflow, whose handlers are called as their kinds."""
    services = {
        kind.service_type.value: Service(
            name=kind.service_type.value,
            type=kind.service_type,
            handlers={
                each.name: Handler(name=each.name, kind=each)
                for each in TargetKind
                if each.service_type is kind.service_type
            },
        )
        for kind in TargetKind
    }
    deployment = Deployment(
        id="dp_1",
        uri="http://service:9080",
        mode=ProtocolMode.BIDIRECTIONAL,
        http_version=HttpVersion.HTTP_2,
        protocol_version_min=5,
        protocol_version_max=7,
        services=services,
    )
    return Schema(Version(1), {"dp_1": deployment})


@pytest.mark.parametrize(
    ("kind", "allowed"),
    [
        (TargetKind.SERVICE, set[MessageType]()),
        (TargetKind.OBJECT_EXCLUSIVE, {READ, WRITE}),
        (TargetKind.OBJECT_SHARED, {READ}),
        (TargetKind.WORKFLOW_RUN, {READ, WRITE, PROMISE}),
        (TargetKind.WORKFLOW_SHARED, {READ, PROMISE}),
    ],
)
def test_a_handler_gets_what_its_kind_has(kind: TargetKind, allowed: set[MessageType]) -> None:
    """Goal: a handler without state cannot read it, a shared one cannot write it, and the error
    says that. How: each kind of handler gives each kind of command.
    """
    handler = schema().handler(kind.service_type.value, kind.name, DEFAULTS)
    assert handler is not None, "the schema has all kinds"
    for command in (READ, WRITE, PROMISE):
        if command in allowed:
            check(command, handler)
            continue
        with pytest.raises(CommandRefused, match=f"{handler.service}/{kind.name} .*: ") as refused:
            check(command, handler)
        assert refused.value.failure.error_code is ErrorCode.UNSUPPORTED_COMMAND
    for command in (MessageType.RUN_COMMAND, MessageType.OUTPUT_COMMAND, FIRST_CUSTOM):
        check(command, handler)


@pytest.mark.parametrize(
    ("service", "handler", "key", "code", "text"),
    [
        ("Unknown", "x", "", ErrorCode.UNKNOWN_CALLEE, "Unknown/x is called, and was not found"),
        ("service", "x", "", ErrorCode.UNKNOWN_CALLEE, "service/x is called, and was not found"),
        ("service", "SERVICE", "k", ErrorCode.UNSUPPORTED_COMMAND, "service is called with a key"),
    ],
)
def test_calls_that_cannot_be(
    service: str, handler: str, key: str, code: ErrorCode, text: str
) -> None:
    """Goal: a wrong call fails the attempt with its reason. How: a table of wrong calls."""
    call = Call(service, handler, key, b"", (), None, 1, 2)
    with pytest.raises(CommandRefused, match=text) as refused:
        look_up(call, schema(), DEFAULTS, everywhere, Random(1))
    assert refused.value.failure.error_code is code


@pytest.mark.parametrize(("idempotency_key", "stuck_too"), [(None, False), ("k", True)])
def test_calls_avoid_a_stuck_partition(idempotency_key: str | None, stuck_too: bool) -> None:
    """Goal: only calls that need it go there. How: the lower half of all keys is stuck."""

    def distance(key: int) -> Locality:
        return Locality.UNAVAILABLE if key < 2**63 else Locality.REMOTE

    rng, keys = Random(1), set()
    for number in range(50):
        own_key = idempotency_key and f"{idempotency_key}{number}"
        call = Call("service", "SERVICE", "", b"", (), own_key, 1, 2)
        keys.add(partition_key_of_id(look_up(call, schema(), DEFAULTS, distance, rng).invocation))
    assert len(keys) > 30
    assert (Locality.UNAVAILABLE in map(distance, keys)) is stuck_too


def test_an_object_may_have_an_empty_key() -> None:
    """Goal: the empty text is a key like others. How: call an object with it."""
    call = Call("virtual_object", "OBJECT_SHARED", "", b"", (), None, 1, 2)
    assert look_up(call, schema(), DEFAULTS, everywhere, Random(1)).kind is TargetKind.OBJECT_SHARED
