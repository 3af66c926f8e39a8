"""Tables for leases, backpressure and crashes."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.crashes import crash_of, isolation_wait_s
from restate_node.protocol.workers.backpressure import (
    HandlerLoad,
    free_threads,
    next_limit,
    starts_allowed,
)
from restate_node.protocol.workers.leases import LeaseTable
from restate_node.types.messages.workers import HolderState, LeaseHolder

EXPIRED, MISSING, DISCONNECTED, CONNECTED, DEAD = HolderState


@pytest.mark.parametrize(
    ("reports", "is_held", "is_complete", "has_crash"),
    [
        ([(1, CONNECTED, ("i",))], True, True, False),
        ([(1, DISCONNECTED, ("i",)), (1, MISSING, None)], True, True, False),
        ([(1, MISSING, None), (1, EXPIRED, None)], False, False, False),
        ([(2, CONNECTED, ()), (1, DISCONNECTED, ("i",))], False, True, False),
        ([(2, CONNECTED, ("i",)), (1, EXPIRED, None)], True, True, False),
        ([(1, DEAD, ("i",)), (1, CONNECTED, ("i",))], False, True, False),
        ([(1, EXPIRED, None)], False, True, True),
        ([(1, EXPIRED, None, True)], False, True, False),
    ],
)
def test_the_report_that_counts(reports, is_held, is_complete, has_crash):
    """Goal: the newest connection, then the highest state; only for its own deployment. How: a
    table.
    """
    table = LeaseTable((None, LeaseHolder("p", number, "v1", *rest)) for number, *rest in reports)
    for uris, expected in (
        ({"v1"}, (is_held, is_complete, has_crash)),
        ({"x"}, (False, True, False)),
    ):
        found = bool(table.holder_of("i", uris)), table.is_complete(uris)
        assert (*found, table.has_unseen_crash(uris)) == expected


@pytest.mark.parametrize(
    ("report", "last_process", "expected"),
    [
        ((EXPIRED, ("i",)), "", True),
        ((DEAD, None), "p", True),
        ((DEAD, None), "", False),
        ((EXPIRED, ("other",)), "q", False),
        ((DISCONNECTED, ("i",)), "p", False),
        ((EXPIRED, ("i",), True), "p", False),
    ],
)
def test_a_crashed_holder(report, last_process, expected):
    """Goal: by its lease or by the last attempt, and not after an orderly stop. How: a table."""
    table = LeaseTable([(None, LeaseHolder("p", 1, "v1", *report))])
    assert table.has_crashed_holder("i", last_process) is expected


@pytest.mark.parametrize(
    ("limit", "load", "expected"),
    [
        (128, (128, 0, 0, 6, 128), 256),
        (128, (128, 0, 0, 6, 0), 128),
        (128, (128, 122, 6, 0, 6), 6),
        (6, (6, 0, 6, 0, 6), 6),
        (6, (6, 0, 5, 1, 5), 7),
        (31, (31, 0, 0, 0, 31), 62),
        (124, (124, 0, 0, 0, 124), 128),
        (128, (128, 0, 0, 0, 128), 128),
        (1, (1, 0, 0, 0, 0, True), 1),
        (4, (4, 4, 0, 0, 0, True), 1),
        (7, (5, 0, 5, 1, 5), 7),
        (6, (6, 6, 1, 0, 0), 1),
        (4096, (3, 0, 0, 6, 3), 128),
    ],
)
def test_the_limit_of_a_handler(limit, load, expected):
    """Goal: it grows with free threads, and falls with a queue. How: a table."""
    assert next_limit(limit, HandlerLoad(*load)) == expected


@pytest.mark.parametrize(
    ("busy", "own", "handlers", "free"),
    [(0, 0, 1, 6), (6, 6, 1, 0), (6, 0, 2, 3), (8, 5, 2, 0), (9, 0, 10, 1), (4, 3, 2, 2)],
)
def test_each_handler_gets_its_share_of_threads(busy, own, handlers, free):
    """Goal: at once, and more only if they are idle. How: a table, for six threads."""
    assert free_threads(6, busy, own, handlers) == free


@pytest.mark.parametrize(
    ("suspicion", "is_shared", "uses_retry", "wait_s"),
    [
        (0, False, False, 0),
        (0, True, False, 0),
        (1, True, False, 30),
        (1, False, True, 30),
        (2, False, True, 3600),
        (3, True, False, 3600),
    ],
)
def test_what_a_crash_costs(suspicion, is_shared, uses_retry, wait_s):
    """Goal: nothing the first time; then isolation, and a retry when alone. How: a table."""
    crash = crash_of("ended", suspicion, is_shared=is_shared)
    assert (crash.uses_retry, isolation_wait_s(crash.failure.suspicion)) == (uses_retry, wait_s)


@pytest.mark.parametrize(
    ("own", "free", "without_thread", "expected"),
    [(0, 6, 0, 6), (5, 1, 0, 1), (6, 0, 0, 0), (6, 0, 50, 0), (0, 0, 0, 1), (0, 6, 12, 18)],
)
def test_how_many_handlers_may_start(own, free, without_thread, expected):
    """Goal: one for each free thread, and more while they need none. How: a table."""
    assert starts_allowed(own, free, without_thread) == expected
