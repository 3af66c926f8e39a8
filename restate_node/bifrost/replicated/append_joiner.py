"""Joins the appends that other processes have sent in one turn of the loop.

One read of a socket brings many requests. If each went to its sequencer at once, the first few
would take all places in flight as groups of one, and the rest would wait for a second sync.

Invariant: each sequencer gets its batches in the order of their arrival.

Driven by `provider`.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final, TypeAlias

from restate_node.bifrost.loglet import AppendResult
from restate_node.bifrost.replicated.local_sequencer import LocalSequencer
from restate_node.fabric.router import Reply
from restate_node.types.log.offsets import LogletOffset
from restate_node.types.log.records import RecordBatch, join
from restate_node.types.messages.log import AppendReply, AppendStatus

BUFFERED_BYTES_MAX: Final = 256 * 1024
"""The most bytes that wait to be joined. More is sent at once, so that the log servers write while
further requests are read."""

_Requests: TypeAlias = list[tuple[RecordBatch, Reply]]


class AppendJoiner:
    """Joins the append requests of one turn of the loop, for each sequencer of the process."""

    def __init__(self) -> None:
        self._waiting: dict[LocalSequencer, _Requests] = {}
        self._size_bytes = 0

    def append(self, sequencer: LocalSequencer, batch: RecordBatch, reply: Reply) -> None:
        """Queue a batch for the sequencer. The batch must be well-formed and not empty."""
        if self._size_bytes + len(batch.body) > BUFFERED_BYTES_MAX:
            self._submit()
        if (requests := self._waiting.get(sequencer)) is None:
            if not self._waiting:
                asyncio.get_running_loop().call_soon(self._submit)
            requests = self._waiting[sequencer] = []
        requests.append((batch, reply))
        self._size_bytes += len(batch.body)

    def _submit(self) -> None:
        waiting, self._waiting, self._size_bytes = self._waiting, {}, 0
        for sequencer, requests in waiting.items():
            answer = partial(_answer, sequencer, requests)
            if not sequencer.append(join([batch for batch, _ in requests]), answer):
                answer(AppendResult(AppendStatus.OVERLOADED))


def _answer(sequencer: LocalSequencer, requests: _Requests, result: AppendResult) -> None:
    status, offset, tail = result.status, result.first_offset, sequencer.known_tail.value.offset
    if status is not AppendStatus.OK:
        for _, reply in requests:
            reply(AppendReply(status, offset, tail))
        return
    for batch, reply in requests:
        reply(AppendReply(status, offset, tail))
        offset = LogletOffset(offset + batch.count)
    assert offset <= tail, "an acknowledged record is not below the global tail"
