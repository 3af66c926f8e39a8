"""A remedy names the right place, and deletes or restarts only where that can end its finding."""

from __future__ import annotations

import pytest

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis import facts as f
from tests.protocol.diagnosis.test_evaluation import (
    ALL,
    BEHIND,
    DAY_MS,
    HANGS,
    TO_N3,
    Change,
    backup,
    changed,
    failing,
    held,
    layout,
    node,
    replica,
    stuck,
    work,
)
from tests.protocol.diagnosis.test_failure_domains import with_member
from tests.protocol.diagnosis.test_recovery_findings import filled

UNREACHED = [node(n, work=f.WorkFacts(failing(f.FailureSource.DEPLOYMENT, 9000))) for n in ALL]
NO_WORKER = node(
    2, work=f.WorkFacts(awaited_workers=(f.AwaitedWorkers("a", "Cart", 1, 9000, False),))
)
SUSPECT = f.FailureGroup(
    f.FailureSource.HANDLER, "Jobs/resize", 1, "inv_1", 20_000, "RT0010", is_suspect=True
)
PARKED = stuck(2, f.BlockedReason.TRIM_GAP)
STALLED = replica(2, 0, progress=BEHIND, earlier=BEHIND)
OVERLAP = work(schedules=(f.MissedRuns("daily", DAY_MS, "inv_1"),))


def from_peers(*values: str) -> list[Change]:
    return [node(n, options={"worker.snapshots.from-peers": v}) for n, v in enumerate(values, 1)]


TABLE: list[tuple[list[Change], str, str, str]] = [
    ([filled(0, 1, results=1)], "disk-filling", "other files", "purge"),
    ([filled(0, 5, state=40)], "disk-filling", "other files", "clear"),
    ([filled(0, 12, state=8, results=4)], "disk-filling", "other files", "purge"),
    ([filled(0, 30, results=30)], "disk-filling", "Other files take most", "trims"),
    ([filled(2, 1)], "disk-filling", "other files", "trims"),
    ([filled(0, 60, results=60)], "disk-filling", "purge", "other files"),
    ([node(3, log_store=HANGS)], "log-store-failed", "by itself", "restart"),
    ([node(3, log_store=f.LogStoreFacts(is_paused=True))], "log-store-failed", "quota", "restart"),
    ([node(3, log_store=f.LogStoreFacts(True))], "log-store-failed", "restart N3", "by itself"),
    ([PARKED, *from_peers("true", "true", "true")], "replica-parked", "To wait", "restart"),
    ([PARKED, *from_peers("false", "true", "true")], "replica-parked", "restart", "To wait"),
    ([STALLED], "replica-stalled", "restart", "links"),
    ([STALLED, node(2, peers=TO_N3)], "replica-stalled", "links", "restart"),
    ([with_member, layout(replicas=5)], "too-few-replicas", "replication 3", "To wait"),
    (UNREACHED[2:], "deployment-fails", "network from N3", "N1"),
    (UNREACHED, "deployment-fails", "Start the service", "network"),
    ([work(retried=(SUSPECT,))], "handler-fails", "time_limit_s", "Start the service"),
    ([work(paused=(SUSPECT,))], "invocations-paused", "out of memory", "after failures"),
    ([held("backing-off", 9000)], "key-held", "kill", "other findings"),
    ([held("backing-off", 9000), UNREACHED[2]], "key-held", "other findings", "kill"),
    ([held("running", DAY_MS), NO_WORKER], "key-held", "other findings", "kill"),
    ([held("running", DAY_MS), layout(held_since_ms=0)], "key-held", "other findings", "kill"),
    ([OVERLAP], "schedule-misses-runs", "End that run", "other findings"),
    ([OVERLAP, NO_WORKER], "schedule-misses-runs", "other findings", "End that run"),
    ([backup(9000, problem="denied")], "backup-fails", "restart", "N2"),
    ([backup(9000, problem="denied")], "backup-fails", "on N1", "N2"),
]


@pytest.mark.parametrize(("changes", "code", "said", "not_said"), TABLE)
def test_remedies(changes: list[Change], code: str, said: str, not_said: str) -> None:
    """Goal: the advice fits the cause. How: the same finding with different causes."""
    (finding,) = (one for one in judge(changed(changes)).findings if one.code == code)
    text = f"{finding.summary} {finding.remedy.action} {finding.remedy.command}"
    assert said in text and not_said not in text
