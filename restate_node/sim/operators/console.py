"""An operator's console: calls the control-plane methods of nodes, as `restatectl` does.

    request ─ bytes ─▶ the node's own table of handlers ─▶ handler, inside of the node's life
                                                              └▶ response ─ bytes ─▶ operator

Only the HTTP in between is left out. The console gives up a request after a timeout, because a node
that is frozen or killed never answers. It is a finding if a handler raises anything but a status:
no input may cause that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from restate_node.node.serving.control_endpoints import node_ctl
from restate_node.node.serving.grpc_table import grpc_handlers
from restate_node.sim.world import NodeIncarnation, World
from restate_node.types.messages.grpc_methods import Request, Response, UnaryMethod
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.wire.pb import metadata_pb2
from restate_node.wire.pb.metadata_proxy_svc_pb2 import GetRequest, PutRequest
from restate_node.wire.pb.methods import MetadataProxySvc
from restate_node.wire.storage_codec import decode_version

TIMEOUT_SECONDS: Final = 6.0
ABANDONED_SECONDS_MAX: Final = 10.0
EDIT_ATTEMPTS_MAX: Final = 5
EDIT_PAUSE_SECONDS: Final = 0.1

Value = TypeVar("Value")


class OperationRefused(Exception):
    """A node refused the request, or no node answered. The operator reads the text."""

    def __init__(self, text: str, code: StatusCode | None = None) -> None:
        super().__init__(text)
        self.code = code


@dataclass(frozen=True, slots=True)
class NodeResponse:
    """The answer of one node: a message, a status, or nothing within the timeout."""

    message: Any = None
    error: GrpcError | None = None

    @property
    def is_final(self) -> bool:
        """Whether other nodes would give the same answer."""
        if self.error is None:
            return self.message is not None
        return self.error.code in (StatusCode.FAILED_PRECONDITION, StatusCode.INVALID_ARGUMENT)


class Console:
    """The operator's connection to the nodes of one run. All its random choices come from `rng`."""

    def __init__(self, world: World, rng: Random, found: Callable[[str], None]) -> None:
        self.world = world
        self.rng = rng
        self._found = found
        self._handlers: dict[str, dict[str, Any]] = {}
        self._running: dict[asyncio.Task[NodeResponse], NodeIncarnation] = {}
        self.tails_seen: dict[int, int] = {}
        """The tail of each partition in the previous status, if that included all nodes."""
        self.tails_seen_at = 0.0

    async def call(self, method: UnaryMethod[Request, Response], request: Request) -> Response:
        """Try the nodes one after the other, and return the first answer.

        Raises OperationRefused.
        """
        lives = self.world.lives
        self.rng.shuffle(lives)
        refusal = OperationRefused("no node is there")
        for life in lives:
            answer = await self._ask(life, method, request)
            if answer.message is not None:
                assert isinstance(answer.message, method.response)
                return answer.message
            code = answer.error.code if answer.error else None
            refusal = OperationRefused(f"{life.name}: {answer.error or 'no answer'}", code)
            if answer.is_final:
                break
        raise refusal

    async def wait_for_abandoned(self) -> None:
        """Wait for the calls that nodes still execute, although their caller has left."""
        if tasks := [task for task, life in self._running.items() if life.incarnation.alive]:
            await asyncio.wait(tasks, timeout=ABANDONED_SECONDS_MAX)

    async def read(self, key: str) -> bytes:
        """Read an object of the metadata store. Raises OperationRefused."""
        found = await self.call(MetadataProxySvc.Get, GetRequest(key=key))
        if not found.HasField("value"):
            raise OperationRefused(f"there is no {key}")
        return found.value.bytes

    async def edit(
        self,
        key: str,
        decode: Callable[[bytes], Value],
        encode: Callable[[Value], bytes],
        change: Callable[[Value], Value | None],
    ) -> bool:
        """Change a metadata object by compare-and-swap.

        Returns False if there is nothing to change. Raises OperationRefused.
        """
        for _ in range(EDIT_ATTEMPTS_MAX):
            before = await self.read(key)
            changed = change(decode(before))
            if changed is None:
                return False
            try:
                await self._swap(key, before, encode(changed))
                return True
            except OperationRefused as refusal:
                if refusal.code is not StatusCode.FAILED_PRECONDITION:
                    raise
            await asyncio.sleep(EDIT_PAUSE_SECONDS)
        raise OperationRefused(f"{key} keeps changing")

    async def _swap(self, key: str, before: bytes, after: bytes) -> None:
        request = PutRequest(key=key)
        request.value.version.value = decode_version(after)
        request.value.bytes = after
        request.precondition.kind = metadata_pb2.MATCHES_VERSION
        request.precondition.version.value = decode_version(before)
        await self.call(MetadataProxySvc.Put, request)

    async def _ask(
        self, life: NodeIncarnation, method: UnaryMethod[Request, Response], request: Request
    ) -> NodeResponse:
        if not life.incarnation.alive:
            return NodeResponse()
        if (handler := self._table(life).get(method.path)) is None:
            return NodeResponse(error=GrpcError(StatusCode.UNIMPLEMENTED, method.path))
        decoded = method.request.FromString(request.SerializeToString())
        work = self._handle(handler, decoded)
        task = self.world.loop.spawn(life.incarnation, work, f"operator's {method.path}")
        self._running[task] = life
        task.add_done_callback(self._running.pop)
        done, _ = await asyncio.wait({task}, timeout=TIMEOUT_SECONDS)
        if not done:
            return NodeResponse()
        if (error := task.exception()) is not None:
            asked = str(request).replace("\n", " ")
            self._found(f"{life.name} answers {method.path} ({asked}) with {error!r}")
            return NodeResponse()
        return task.result()

    async def _handle(self, handler: Any, request: Message) -> NodeResponse:
        """Run the handler of a request, inside the node's process."""
        try:
            response = await handler.handle(request)
        except GrpcError as error:
            return NodeResponse(error=error)
        return NodeResponse(handler.method.response.FromString(response.SerializeToString()))

    def _table(self, life: NodeIncarnation) -> dict[str, Any]:
        table = self._handlers.get(life.name)
        if table is None:
            handlers = grpc_handlers(life.node, node_ctl(life.node, ()))
            table = {handler.method.path: handler for handler in handlers}
            self._handlers[life.name] = table
        return table
