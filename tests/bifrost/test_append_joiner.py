"""Remote appends of one turn of the loop share a group, and each gets its own answer."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.bifrost.loglet import AppendResult, OnAppended
from restate_node.bifrost.replicated.append_joiner import BUFFERED_BYTES_MAX, AppendJoiner
from restate_node.runtime.watch import Watch
from restate_node.types.log.offsets import LogletTail, TailState
from restate_node.types.log.records import RecordBatch, check, pack
from restate_node.types.messages.log import AppendReply, AppendStatus


class Sequencer:
    """Keeps what it is given."""

    def __init__(self, *, has_room: bool = True) -> None:
        self.known_tail = Watch(LogletTail(TailState.OPEN, 100))
        self.appends: list[tuple[list[bytes], OnAppended]] = []
        self._has_room = has_room

    def append(self, batch: RecordBatch, on_appended: OnAppended) -> bool:
        if self._has_room:
            self.appends.append((batch.records(), on_appended))
        return self._has_room


async def test_each_sequencer_gets_one_batch_and_each_caller_its_offset() -> None:
    """Goal: order and offsets survive the join. How: requests for two logs alternate."""
    joiner, one, other, answers = AppendJoiner(), Sequencer(), Sequencer(), []
    for sequencer, records in ((one, [b"a", b"b"]), (other, [b"x"]), (one, [b"c"]), (one, [b"d"])):
        joiner.append(sequencer, pack(records), answers.append)
    await asyncio.sleep(0)
    [(records, committed)], [(others, _)] = one.appends, other.appends
    assert (records, others) == ([b"a", b"b", b"c", b"d"], [b"x"])
    committed(AppendResult(AppendStatus.OK, 7))
    assert answers == [AppendReply(AppendStatus.OK, offset, 100) for offset in (7, 9, 10)]


@pytest.mark.parametrize("status", [AppendStatus.OVERLOADED, AppendStatus.SEALED])
async def test_a_refusal_reaches_all_callers(status: AppendStatus) -> None:
    """Goal: none waits for ever, and none gets an offset."""
    joiner, answers = AppendJoiner(), []
    sequencer = Sequencer(has_room=status is not AppendStatus.OVERLOADED)
    for _ in range(3):
        joiner.append(sequencer, pack([b"a"]), answers.append)
    await asyncio.sleep(0)
    for _, ended in sequencer.appends:
        ended(AppendResult(status))
    assert answers == [AppendReply(status, 0, 100)] * 3


async def test_large_requests_leave_in_order_before_the_turn_ends() -> None:
    """Goal: a joined batch is bounded, and a larger request is not copied into one."""
    joiner, sequencer = AppendJoiner(), Sequencer()
    records = [b"a", b"b", bytes(BUFFERED_BYTES_MAX), b"c"]
    for record in records:
        joiner.append(sequencer, pack([record]), print)
    assert len(sequencer.appends) == 2
    await asyncio.sleep(0)
    assert [found for found, _ in sequencer.appends] == [records[:2], records[2:3], records[3:]]


@pytest.mark.parametrize("body", [b"", b"\1\0\0", b"\2\0\0\0a", b"\0\0\0\0a", bytes(8)])
def test_a_malformed_single_record_is_found(body: bytes) -> None:
    """Goal: it cannot shift the records of the other callers in its batch."""
    assert not check(RecordBatch(1, body)) and check(pack([body]))
