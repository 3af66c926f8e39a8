"""What a leader concludes from the replies of one follower, which may be late or lost."""

from __future__ import annotations

import pytest

from restate_node.protocol.raft.progress import Progress, ProgressState

PROBE, REPLICATE, SNAPSHOT = ProgressState
WINDOW = 2


def follower(state: ProgressState) -> Progress:
    """It has confirmed entry 3, and the leader waits for an answer before it sends entry 8."""
    progress = Progress(8, match=3)
    if state is REPLICATE:
        progress.accepted(3)
        progress.sent(5, commit=3)
    progress.sent(7, commit=3)
    if state is SNAPSHOT:
        progress.sent_snapshot(20)
    assert (progress.state, progress.next, progress.may_send(WINDOW)) == (state, 8, False)
    return progress


@pytest.mark.parametrize(
    ("state", "index", "agreement", "expected"),
    [
        pytest.param(PROBE, 7, 5, (PROBE, 6, True), id="the hint is followed"),
        pytest.param(PROBE, 7, 1, (PROBE, 4, True), id="but not below what is confirmed"),
        pytest.param(PROBE, 9, 5, (PROBE, 8, False), id="of an earlier probe"),
        pytest.param(REPLICATE, 5, 3, (PROBE, 4, True), id="an append was lost"),
        pytest.param(REPLICATE, 3, 2, (REPLICATE, 8, False), id="confirmed since"),
        pytest.param(SNAPSHOT, 7, 5, (SNAPSHOT, 8, False), id="from before the snapshot"),
    ],
)
def test_refusals(state: ProgressState, index: int, agreement: int, expected: tuple) -> None:
    """Goal: only a current refusal makes the leader send entries again. How: a table."""
    progress = follower(state)
    progress.refused(index, agreement)
    assert (progress.state, progress.next, progress.may_send(WINDOW)) == expected


@pytest.mark.parametrize(
    ("index", "is_new", "match", "following"),
    [(2, False, 3, 8), (3, False, 3, 8), (5, True, 5, 8), (9, True, 9, 10)],
)
def test_confirmations(index: int, is_new: bool, match: int, following: int) -> None:
    """Goal: a repeated one hides no stall, and `next` stays above `match`. How: a table."""
    progress = follower(REPLICATE)
    progress.stalled_timeouts = 4
    assert (progress.accepted(index), progress.match, progress.next) == (is_new, match, following)
    assert progress.stalled_timeouts == (0 if is_new else 4)


@pytest.mark.parametrize(("state", "sends"), [(PROBE, True), (REPLICATE, True), (SNAPSHOT, False)])
def test_lost_appends_block_no_follower(state: ProgressState, sends: bool) -> None:
    """Goal: also if they fill the window. How: only a heartbeat is answered."""
    progress = follower(state)
    progress.heard(True, WINDOW)
    assert progress.may_send(WINDOW) is sends
