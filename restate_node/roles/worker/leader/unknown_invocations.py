"""Confirms that an invocation does not exist, before the leader answers that it is unknown.

    question ─▶ not in the tables ─▶ a record that changes nothing ─▶ in the log ─▶ applied ─▶ look
                                                                                              again
A node that was cut off may still act as leader after other nodes have elected a new one. The new
leader may have accepted the invocation. So the leader first writes a record that changes nothing,
and looks again when it has applied this record. It then has applied all earlier records, too. If
the announcement of a new leader is among them, the term ends, and the caller gets an error and asks
the new leader. An invocation that is in the tables needs no such check: the log has it for certain.

Questions about the last records of producers take the same way: a batch is acknowledged before it
is applied. So do the reads on which an operator's action depends.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from restate_node.bifrost.errors import AppendFailed
from restate_node.fabric.router import Reply
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.fabric import RpcCode, RpcFailure

QUESTIONS_MAX: Final = 10_000

Answer = Callable[[], None]
"""Looks in the tables, and replies."""
Question = tuple[Answer, Reply]


class DeferredLookups:
    """Lookups that wait until a barrier record is applied, during one leadership term."""

    def __init__(self, store: PartitionStore) -> None:
        self._store = store
        self._open: dict[int, Question] = {}
        self._in_log: deque[tuple[Lsn, int]] = deque()
        self._asked = 0

    @property
    def is_full(self) -> bool:
        return len(self._open) >= QUESTIONS_MAX

    def ask(self, answer: Answer, reply: Reply) -> Callable[[Lsn | AppendFailed], None]:
        """Queue a lookup. Returns the callback for the append of its barrier record."""
        self._asked += 1
        number = self._asked
        self._open[number] = (answer, reply)

        def committed(result: Lsn | AppendFailed) -> None:
            if not isinstance(result, AppendFailed):
                self._in_log.append((result, number))
                self.applied()
            elif (question := self._open.pop(number, None)) is not None:
                question[1](RpcFailure(RpcCode.CONNECTION_LOST, str(result)))

        return committed

    def applied(self) -> None:
        """Answer the questions whose records the store has applied."""
        while self._in_log and self._in_log[0][0] <= self._store.applied:
            _, number = self._in_log.popleft()
            if (question := self._open.pop(number, None)) is not None:
                question[0]()

    def close(self, reason: str) -> None:
        """Fail the waiting callers at the end of the leadership term. They ask the next leader."""
        questions, self._open = self._open, {}
        for _, reply in questions.values():
            reply(RpcFailure(RpcCode.CONNECTION_LOST, reason))
