"""The order and the size of the queue of runs."""

from __future__ import annotations

import tracemalloc

from restate_node.protocol.invocation.run_queue import QueuedRun, RunQueue
from restate_node.protocol.memory_quotas import QUEUED_RUN_BYTES
from restate_node.types.execution.invocations import raw_id


def queue_of(services: str) -> RunQueue:
    """Run n is of the service with the nth letter, and waits since the time n."""
    queue = RunQueue()
    for number, service in enumerate(services):
        queue.add((service, "h"), raw_id(1, number), QueuedRun(1, number))
    return queue


def drained(queue: RunQueue, service: str = "a") -> list[int]:
    return [queue.pop((service, "h"))[1].since_ms for _ in range(queue.size_of(service))]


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
        queue.add(("a", "h"), raw_id(1, since_ms), QueuedRun(1, since_ms))
    assert list(queue.services()) == [("a", 3, 2)]


def test_an_entry_fits_into_its_share() -> None:
    """Goal: the memory budget counts an entry correctly. How: measure 5,000 with their ids."""
    tracemalloc.start()
    try:
        before_bytes = tracemalloc.get_traced_memory()[0]
        queue = queue_of("a" * 5000)
        size_bytes = tracemalloc.get_traced_memory()[0] - before_bytes
    finally:
        tracemalloc.stop()
    assert size_bytes / queue.size <= QUEUED_RUN_BYTES
