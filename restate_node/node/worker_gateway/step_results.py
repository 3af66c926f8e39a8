"""Passes the result of a step that has ended without an attempt to the leader of its partition.

`client.steps.late_results` is the worker's side, and `roles.worker.leader.step_results` the
leader's.
"""

from __future__ import annotations

from http import HTTPStatus

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.node import Node
from restate_node.roles.http_ingress.submission import InvocationClient
from restate_node.runtime.link.stream import BodyTooLarge, LinkStream
from restate_node.types.execution.invocations import parse_id_text, partition_key_of_id
from restate_node.types.execution.large_values import INLINE_BYTES_MAX
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.workers import StepResultStored, StoreStepResult
from restate_node.types.workers.link import NOT_NOW, REFUSED, FinishedStep


class StepResults:
    """Stores the results that workers send on their links. A large one goes in pieces."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())

    async def store(self, step: FinishedStep, uri: str, stream: LinkStream) -> int:
        """Returns the status of the answer. Raises StreamBroken, BodyTooLarge."""
        is_value = step.failure_code is None
        limit_bytes = self._node.options.worker.invoker.message_size_limit_bytes
        body = _Body(stream, limit_bytes if is_value else INLINE_BYTES_MAX)
        try:
            invocation = parse_id_text(step.invocation)
            value, pieces = await body.read(INLINE_BYTES_MAX), 0
            if not body.is_read:
                value, pieces = await self._client.send_value(invocation, value, body)
            answer = await self._node.parts.calls.call(
                partition_key_of_id(invocation),
                lambda partition: StoreStepResult(partition, invocation, uri, step, value, pieces),
                StepResultStored,
            )
        except LeaderTimeout:
            return NOT_NOW
        except (ValueError, OverflowError, RpcFailure):
            return REFUSED
        return HTTPStatus.OK.value if answer.is_stored else REFUSED


class _Body:
    """The body of a request on a link, as a `PieceReader`."""

    def __init__(self, stream: LinkStream, bytes_max: int) -> None:
        self._stream = stream
        self._room_bytes = bytes_max
        self._unread = bytearray()

    @property
    def is_read(self) -> bool:
        return self._stream.is_read and not self._unread

    async def read(self, piece_bytes: int, /) -> bytes:
        while len(self._unread) <= piece_bytes and not self._stream.is_read:
            self._unread += (received := await self._stream.receive())
            self._room_bytes -= len(received)
            if self._room_bytes < 0:
                raise BodyTooLarge
        piece = bytes(self._unread[:piece_bytes])
        del self._unread[:piece_bytes]
        return piece
