"""The order and the size of the queue of runs."""

from __future__ import annotations

import tracemalloc
from collections.abc import Mapping
from random import Random

import pytest

from restate_node.protocol.invocation import run_queue
from restate_node.protocol.invocation.run_queue import Line, QueuedRun, RunQueue
from restate_node.types.execution.invocations import raw_id


class Rows:
    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.get = self.rows.get

    def scan(self, start: bytes, end: bytes, *, rows_max: int) -> list[tuple[bytes, bytes]]:
        return sorted(row for row in self.rows.items() if start <= row[0] < end)[:rows_max]

    def change_own(self, rows: Mapping[bytes, bytes | None]) -> None:
        for key, row in rows.items():
            if row is None:
                del self.rows[key]
            else:
                self.rows[key] = row


def queue_of(services: str, rows: Rows | None = None) -> RunQueue:
    """Run n is of the service with the nth letter, and waits since the time n."""
    queue = RunQueue(rows or Rows())
    for number, service in enumerate(services):
        queue.add(Line(service, "h"), raw_id(1, number), QueuedRun(1, number))
    return queue


def drained(queue: RunQueue, service: str = "a") -> list[int]:
    return [queue.pop(Line(service, "h"))[1].since_ms for _ in range(queue.size_of(service))]


def test_each_service_has_a_line() -> None:
    """Goal: a backlog holds up only its own service, whose runs keep their order."""
    queue = queue_of("abaabac")
    assert [drained(queue, service) for service in "cba"] == [[6], [1, 4], [0, 2, 3, 5]]
    assert (queue.size, list(queue.services())) == (0, [])


def test_a_removed_run_leaves_no_trace() -> None:
    """Goal: killed invocations neither run nor count. How: a head, and a whole line."""
    queue = queue_of("aaab")
    assert [queue.remove(raw_id(1, number)) for number in (0, 3, 3)] == [True, True, False]
    assert [queue.find(raw_id(1, number)) for number in (0, 1)] == [None, QueuedRun(1, 1)]
    assert list(queue.services()) == [("a", 2, 1)]
    assert drained(queue) == [1, 2]


def test_the_age_does_not_depend_on_the_order() -> None:
    """Goal: a new leader reports the age of a backlog, too. How: the oldest run comes last."""
    queue = queue_of("")
    for since_ms in (7, 9, 2):
        queue.add(Line("a", "h"), raw_id(1, since_ms), QueuedRun(1, since_ms))
    assert list(queue.services()) == [("a", 3, 2)]


@pytest.mark.parametrize("seed", range(5))
def test_the_rows_continue_the_front(monkeypatch, seed: int) -> None:
    """Goal: lines with rows behave like lists, and leave no row. How: random operations."""
    monkeypatch.setattr(run_queue, "IN_MEMORY_MAX", 3)
    rng, rows = Random(seed), Rows()
    queue, lines = RunQueue(rows), {Line("a", "h"): list[int](), Line("b", "h"): list[int]()}
    for number in range(400):
        name, line = rng.choice(list(lines.items()))
        if not line or rng.random() < 0.55:
            queue.add(name, raw_id(1, number), QueuedRun(1, number))
            line.append(number)
        elif rng.random() < 0.5:
            assert queue.pop(name)[0] == raw_id(1, line.pop(0))
        else:
            line.remove(chosen := rng.choice(line))
            invocation = raw_id(1, chosen)
            assert (queue.find(invocation), queue.line_of(invocation)) == (
                QueuedRun(1, chosen),
                name,
            )
            assert [queue.remove(invocation), queue.remove(invocation)] == [True, False]
        assert queue.size == sum(map(len, lines.values()))
    assert [drained(queue, name.service) for name in lines] == list(lines.values())
    assert (rows.rows, queue.has_rows) == ({}, False)


def test_a_long_line_takes_no_memory_for_each_run() -> None:
    """Goal: all but the front is in rows. How: measure 5,000 runs, and drop their rows."""
    rows = Rows()
    tracemalloc.start()
    try:
        before_bytes = tracemalloc.get_traced_memory()[0]
        queue = queue_of("a" * 5000, rows)
        rows.rows.clear()
        size_bytes = tracemalloc.get_traced_memory()[0] - before_bytes
    finally:
        tracemalloc.stop()
    assert queue.size == 5000 and size_bytes < 512 * run_queue.IN_MEMORY_MAX
