"""Sends the same request to several nodes, and returns the answers as they arrive.

Quorum procedures read the stream until their tally has decided, and then close it: later answers
are dropped. Every node yields exactly one answer or failure, so the stream always ends.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Generic, TypeVar

import msgspec

from restate_node.fabric.fabric import Fabric, ReplyType
from restate_node.runtime.waiters import Waiters
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure

Asked = TypeVar("Asked", bound=PlainNodeId | str)
"""A node by id, or any node by address."""


def ask_each(
    fabric: Fabric,
    nodes: Iterable[Asked],
    request: msgspec.Struct,
    reply_type: type[ReplyType],
    *,
    timeout_s: float,
) -> ResponseIterator[Asked, ReplyType]:
    """The answers in order of arrival. The caller may stop at any time: nothing keeps running."""
    answers: ResponseIterator[Asked, ReplyType] = ResponseIterator(reply_type)
    for node in nodes:
        answers.expect(fabric, node, request, timeout_s)
    return answers


class ResponseIterator(Generic[Asked, ReplyType]):
    """An asynchronous iterator over the answers of several nodes, in order of arrival.

    It is not a generator, because leaving a generator early would need a task of its own.
    """

    def __init__(self, reply_type: type[ReplyType]) -> None:
        self._reply_type = reply_type
        self._arrived: deque[tuple[Asked, ReplyType | RpcFailure]] = deque()
        self._outstanding = 0
        self._waiters = Waiters()

    def expect(
        self, fabric: Fabric, node: Asked, request: msgspec.Struct, timeout_s: float
    ) -> None:
        """Ask one more node."""
        self._outstanding += 1
        fabric.submit(node, request, lambda reply: self._add(node, reply), timeout_s=timeout_s)

    def __aiter__(self) -> ResponseIterator[Asked, ReplyType]:
        return self

    async def __anext__(self) -> tuple[Asked, ReplyType | RpcFailure]:
        """Wait for the next answer. Cancellation-safe: a cancelled wait consumes no answer."""
        while not self._arrived:
            if self._outstanding == 0:
                raise StopAsyncIteration
            await self._waiters.wait()
        return self._arrived.popleft()

    def _add(self, node: Asked, reply: msgspec.Struct | RpcFailure) -> None:
        self._outstanding -= 1
        if isinstance(reply, self._reply_type | RpcFailure):
            self._arrived.append((node, reply))
        else:
            text = f"answered with {type(reply).__name__}"
            self._arrived.append((node, RpcFailure(RpcCode.MALFORMED, text)))
        self._waiters.wake()
