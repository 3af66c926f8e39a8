"""Which worker uploads which logs."""

from __future__ import annotations

from restate_node.protocol.backup.upload_assignment import UploadAssigner
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.gossip import Leadership

UPLOADER, LEADER, DEAD = (GenerationalNodeId(node, 1) for node in (1, 2, 3))


def test_the_uploader_keeps_the_logs_without_a_living_leader() -> None:
    """Goal: each log is in one share, in order. How: one of each kind; log 4 has no leader."""
    leaders = {
        0: Leadership(0, 1, LEADER),
        1: Leadership(1, 1, UPLOADER),
        2: Leadership(2, 1, DEAD),
        3: Leadership(3, 1, LEADER, has_ended=True),
        5: Leadership(5, 1, LEADER),
    }
    shares = UploadAssigner(UPLOADER).divide([4, 5, 0, 1, 2, 3], leaders, {UPLOADER, LEADER}, 0)
    assert shares == {UPLOADER: [4, 1, 2, 3], LEADER: [5, 0]}


def test_pauses_grow_until_a_success_or_a_restart() -> None:
    """Goal: a leader that cannot upload is asked ever more rarely, but never given up."""
    shares = UploadAssigner(UPLOADER)

    def is_asked(leader: GenerationalNodeId, now_s: float) -> bool:
        return leader in shares.divide([0], {0: Leadership(0, 1, leader)}, {leader}, now_s)

    for pause_s in (10, 20, 40, 80, 160, 300, 300):
        shares.failed(LEADER, 0)
        assert not is_asked(LEADER, pause_s - 1) and is_asked(LEADER, pause_s)
    shares.succeeded(LEADER)
    shares.failed(LEADER, 0)
    assert is_asked(LEADER, 10) and is_asked(GenerationalNodeId(2, 2), 0)
