"""Answers questions about invocations that a leader does not know, once it is certain.

    question ─▶ not in the tables ─▶ a record that changes nothing ─▶ in the log ─▶ applied ─▶ look
                                                                                              again
A node that was cut off may still act as leader after other nodes have elected a new one. The new
leader may have accepted the invocation. So the leader first writes a record that changes nothing,
and looks again when it has applied this record. It then has applied all earlier records, too. If
the announcement of a new leader is among them, the term ends, and the caller gets an error and asks
the new leader. An invocation that is in the tables needs no such check: the log has it for certain.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from restate_node.bifrost.errors import AppendFailed
from restate_node.fabric.router import Reply
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.invocations import AttachInvocation

QUESTIONS_MAX: Final = 10_000
LOOK_PAUSE_S: Final = 0.005

Question = tuple[AttachInvocation, Reply]
Answer = Callable[[AttachInvocation, Reply], None]


class UnknownInvocations:
    """The open requests of one term. `answer` repeats the lookup and replies."""

    def __init__(self, store: PartitionStore, answer: Answer) -> None:
        self._store = store
        self._answer = answer
        self._open: dict[int, Question] = {}
        self._in_log: deque[tuple[Lsn, int]] = deque()
        self._look = asyncio.Event()
        self._asked = 0

    @property
    def is_full(self) -> bool:
        return len(self._open) >= QUESTIONS_MAX

    def ask(self, request: AttachInvocation, reply: Reply) -> Callable[[Lsn | AppendFailed], None]:
        """Keep the question. Returns a callback for the outcome of the record."""
        self._asked += 1
        number = self._asked
        self._open[number] = (request, reply)

        def committed(result: Lsn | AppendFailed) -> None:
            if not isinstance(result, AppendFailed):
                self._in_log.append((result, number))
                self._look.set()
            elif (question := self._open.pop(number, None)) is not None:
                question[1](RpcFailure(RpcCode.CONNECTION_LOST, str(result)))

        return committed

    async def run(self) -> None:
        """Run until cancelled. Cancellation-safe: `close` answers the remaining requests."""
        while True:
            await self._look.wait()
            self._look.clear()
            while self._in_log:
                lsn, number = self._in_log[0]
                while self._store.applied < lsn:  # noqa: ASYNC110, a store has no event for it
                    await asyncio.sleep(LOOK_PAUSE_S)
                self._in_log.popleft()
                question = self._open.pop(number, None)
                if question is not None:
                    self._answer(*question)

    def close(self, reason: str) -> None:
        """The term is over: callers get an error, and ask the next leader."""
        questions, self._open = self._open, {}
        for _, reply in questions.values():
            reply(RpcFailure(RpcCode.CONNECTION_LOST, reason))
