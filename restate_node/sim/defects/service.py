"""A service that sends random messages with extreme fields, and sometimes malformed ones.

The fields come from the descriptors of the protocol, so a new message needs no new code here.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any, Final

from restate_node.runtime.simulated.services import CallerDisconnected, ServiceCall
from restate_node.sim.workloads.registration import deployment_of
from restate_node.types.execution.hook_names import ON_FAILURE
from restate_node.types.execution.invocations import RawInvocationId, id_text, split_tag
from restate_node.types.execution.journal import FIRST_CUSTOM, MessageType, is_command
from restate_node.types.execution.schema import Deployment
from restate_node.wire.awakeable_ids import awakeable_id
from restate_node.wire.endpoint_manifest import parse_manifest
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import REQUESTED_ACK, FrameDecoder, encode_frame

ADDRESS: Final = "http://defective:9080"
DEPLOYMENT: Final = "dp_defective"
TARGETS: Final = (
    ("Plain", "call"),
    *(("Object", "write"),) * 2,
    ("Object", "read"),
    *(("Flow", "run"),) * 2,
    ("Flow", "read"),
)
KEYS: Final = ("a", "a", "a", "b", "b", "", "\0", "a\0b", "\U0010ffff", "é/%\r\n")
MESSAGES_MAX: Final = 6
"""The most random messages in one attempt, before its last message."""
MALFORMED_PROBABILITY: Final = 0.04

_TEXTS: Final = (*KEYS, "x" * 70_000)
_VALUES: Final = (b"", b"1", b"\xff\0", b'"\\ud800"', b"[" * 3000, b"1e999")
_LARGE_VALUE: Final = b"\xfe" * 1_100_000
_SMALL_NUMBERS: Final = (0, 1, 1, 2, 2, 3, 17, 409, 570, 0x411, 1 << 16, (1 << 32) - 1)
_FAR_MS: Final = (1 << 48, 1 << 53, 1 << 62, (1 << 63) - 1, 1 << 63, (1 << 64) - 1)
_RETENTIONS_MS: Final = (0, 1, 2000, 86_400_000, 86_400_000, 1 << 64)
_LEVELS_MAX: Final = 3
_SHAPES: Final[dict[MessageType, Any]] = {
    kind: getattr(pb, kind.name.title().replace("_", "") + "Message")
    for kind in MessageType
    if kind < MessageType.INPUT_COMMAND or is_command(kind)
}
_MESSAGES: Final = (
    *(kind for kind in _SHAPES if kind > MessageType.INPUT_COMMAND),
    *(MessageType.RUN_COMMAND, MessageType.PROPOSE_RUN_COMPLETION) * 2,
    MessageType.CALL_COMMAND,
    MessageType.ONE_WAY_CALL_COMMAND,
    MessageType.AWAITING_ON,
)
_ENDS: Final = (MessageType.SUSPENSION, MessageType.ERROR, MessageType.END)
_RESULT: Final = encode_frame(
    MessageType.OUTPUT_COMMAND,
    pb.OutputCommandMessage(value=pb.Value(content=b"1")).SerializeToString(),
) + encode_frame(MessageType.END, b"")


class DefectiveService:
    """Misbehaves in the next `defects_left` attempts. Later attempts return at once."""

    def __init__(self, rng: Random, unix_ms: Callable[[], int]) -> None:
        self.defects_left = 0
        self.sent = 0
        """The number of random messages."""
        self.invocations: list[RawInvocationId] = []
        self._tags: dict[RawInvocationId, bytes] = {}
        self.workflows: set[RawInvocationId] = set()
        self._rng = rng
        self._unix_ms = unix_ms

    def deployment(self) -> Deployment:
        """The deployment: three services, with extreme retentions and a very deep JSON schema."""

        def kept(*names: str) -> dict[str, int]:
            return {f"{name}Retention": self._rng.choice(_RETENTIONS_MS) for name in names}

        read = {"name": "read", "ty": "SHARED"}
        call = {"name": "call", "input": {"contentType": "application/json", "jsonSchema": "DEEP"}}
        run = {"name": "run", "ty": "WORKFLOW", **kept("workflowCompletion")}
        common = {"metadata": {ON_FAILURE: "Object/write"}, "retryPolicyInitialInterval": 200}
        services = [
            {"name": name, "ty": kind, "handlers": own, **common, **kept("journal", "idempotency")}
            for name, kind, own in (
                ("Plain", "SERVICE", [call]),
                ("Object", "VIRTUAL_OBJECT", [{"name": "write"}, read]),
                ("Flow", "WORKFLOW", [run, read]),
            )
        ]
        versions = {"minProtocolVersion": 5, "maxProtocolVersion": 7}
        text = json.dumps({"protocolMode": "BIDI_STREAM", **versions, "services": services})
        text = text.replace('"DEEP"', '{"items":' * 600 + "{}" + "}" * 600)
        manifest = parse_manifest("application/vnd.restate.endpointmanifest.v4+json", text.encode())
        plain = deployment_of(DEPLOYMENT, ADDRESS, 7, {})
        return replace(plain, services={service.name: service for service in manifest.services})

    async def __call__(self, call: ServiceCall) -> None:
        with suppress(CallerDisconnected):
            reader = FrameDecoder(1 << 30)
            while data := await call.receive():
                for frame in reader.receive(data):
                    return await self._answer(call, pb.StartMessage.FromString(frame.payload))
        return None

    async def _answer(self, call: ServiceCall, start: pb.StartMessage) -> None:
        rng, path = self._rng, call.head.path
        invocation, tag = split_tag(RawInvocationId(start.id))
        self._tags[invocation] = tag
        self.invocations.append(invocation)
        if path.endswith("/run"):
            self.workflows.add(invocation)
        call.start(200, tuple(one for one in call.head.headers if one[0] == "content-type"))
        if self.defects_left <= 0:
            return call.send(_RESULT)
        self.defects_left -= 1
        # The leader refuses the other commands, and with them the rest of the attempt.
        kinds = [
            kind
            for kind in _MESSAGES
            if ("PROMISE" not in kind.name or "/Flow/" in path)
            and ("STATE" not in kind.name or path.endswith(("/write", "/run")))
        ]
        for kind in rng.choices(kinds, k=rng.randint(0, MESSAGES_MAX)):
            call.send(self._frame(kind))
            if rng.random() < 0.3:
                await asyncio.sleep(rng.choice((0.001, 0.05, 1)))
        return call.send(self._frame(rng.choice(_ENDS)))

    def _frame(self, kind: MessageType) -> bytes:
        rng = self._rng
        self.sent += 1
        payload: bytes = self._filled(_SHAPES[kind]()).SerializeToString()
        if rng.random() < MALFORMED_PROBABILITY * (5 if kind is MessageType.RUN_COMMAND else 1):
            name_without_utf8 = b"\x62\x01\xff"
            payload = rng.choice((payload[:-1], payload + name_without_utf8, b"", b"\xff"))
        is_custom = is_command(kind) and rng.random() < 0.02
        return encode_frame(
            FIRST_CUSTOM + 1 if is_custom else kind, payload, rng.choice((0, REQUESTED_ACK))
        )

    def _filled(self, message: Any, level: int = 0) -> Any:
        rng = self._rng
        message.SetInParent()
        chosen = [
            rng.choice(list(choice.fields)).name
            for choice in message.DESCRIPTOR.oneofs
            if len(choice.fields) > 1 or rng.random() < 0.5
        ]
        for field in message.DESCRIPTOR.fields:
            if field.containing_oneof is None or field.name in chosen:
                self._fill(message, field, level)
        if hasattr(message, "handler_name"):
            message.service_name, message.handler_name = rng.choice(TARGETS)
        if hasattr(message, "limit_key"):  # The leader refuses most other calls.
            message.key = "" if message.service_name == "Plain" else message.key
            if not message.scope:
                message.ClearField("limit_key")
        return message

    def _fill(self, message: Any, field: Any, level: int) -> None:
        held = getattr(message, field.name)
        if hasattr(held, "extend"):
            for _ in range(self._rng.randrange(3) if level < _LEVELS_MAX else 0):
                if field.message_type:
                    self._filled(held.add(), level + 1)
                else:
                    held.append(self._value(field))
        elif field.message_type:
            self._filled(held, level + 1)
        else:
            setattr(message, field.name, self._value(field))

    def _value(self, field: Any) -> object:
        rng, name = self._rng, field.name
        match field.type:
            case field.TYPE_STRING:
                return self._text(name)
            case field.TYPE_BYTES if name in ("key", "keys"):
                return rng.choice(_TEXTS).encode()
            case field.TYPE_BYTES:
                return _LARGE_VALUE if rng.random() < 0.02 else rng.choice(_VALUES)
            case field.TYPE_UINT64:
                now_ms = 0 if "delay" in name else self._unix_ms()
                near_ms = (0, 1, now_ms + 50, now_ms + 900, now_ms + 4000)
                return rng.choice(rng.choice((near_ms, _FAR_MS)))
            case field.TYPE_UINT32 if name.endswith(("_id", "_idx")) and rng.random() < 0.4:
                return rng.getrandbits(32)
            case field.TYPE_UINT32:
                return rng.choice(_SMALL_NUMBERS)
            case field.TYPE_ENUM:
                return rng.choice((0, 0, 0, 1, 2, 3, 4, 99))
            case _:
                return True

    def _text(self, name: str) -> str:
        pick = self._rng.choice
        match name:
            case "invocation_id" | "target_invocation_id":
                return id_text(pick(self.invocations))
            case "awakeable_id":
                invocation = pick(self.invocations)
                tagged = RawInvocationId(invocation + self._tags.get(invocation, b""))
                return awakeable_id(tagged, pick(_SMALL_NUMBERS))
            case "scope":
                return pick(("", "a", "b"))
            case "limit_key":
                return pick(("", "", "a", "a/b"))
            case "workflow_name":
                return "Flow"
            case _:
                return pick(_TEXTS)
