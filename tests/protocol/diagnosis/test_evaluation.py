"""The judge, as a table: a sound cluster of three, one change, and the findings that follow."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace as replaced
from itertools import combinations

import msgspec
import pytest
from msgspec.structs import replace

from restate_node.protocol.diagnosis.catalog import FindingCode
from restate_node.protocol.diagnosis.documents import joined, without_users_text
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis import facts as f
from restate_node.types.diagnosis.facts import (
    BlockedReason,
    ClusterFacts,
    FailureSource,
    ReplicaPosition,
)
from restate_node.types.diagnosis.findings import HealthStatus
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.processors import StoreTransfer
from restate_node.types.nodes import (
    MEMBER_ROLES,
    MetadataServerState,
    Node,
    Role,
    StorageState,
    WorkerState,
)

Change = Callable[[ClusterFacts], ClusterFacts]
ALL = (1, 2, 3)
GIB, DAY_MS = 1024**3, 86_400_000
SECRET = "users-own-text"


def sound() -> ClusterFacts:
    """Node n leads partition n - 1, and the next node follows."""
    members = tuple(
        Node(
            f"n{n}",
            GenerationalNodeId(n, 1),
            f"http://n{n}:5122/",
            frozenset(Role),
            StorageState.READ_WRITE,
            metadata_server_state=MetadataServerState.MEMBER,
            worker_state=WorkerState.ACTIVE,
            binary_version="0.3.0+format.3",
        )
        for n in ALL
    )
    segments = tuple(f.ReplicationGroup(ALL, "{node: 2}", (n - 1,), n) for n in ALL)
    at = ReplicaPosition(9, 9)
    nodes = tuple(
        f.NodeFacts(
            f"n{n}",
            disk=f.DiskFacts(50 * GIB, 100 * GIB),
            log_store=f.LogStoreFacts(),
            vote=f.VoteFacts(True, n == 1, ALL, 3),
            replicas=(
                f.ReplicaFacts(n - 1, True, True, at, at),
                f.ReplicaFacts((n - 2) % 3, False, True, at, at),
            ),
            options={"worker.durability-mode": "", "gossip-num-peers": "2"},
        )
        for n in ALL
    )
    return ClusterFacts(
        0, f.Topology("shop", (1, 1, 1), members, 3, 2, "{node: 2}", segments), nodes
    )


def node(number: int, **changes: object) -> Change:
    def change(facts: ClusterFacts) -> ClusterFacts:
        nodes = (replace(n, **changes) if n.name == f"n{number}" else n for n in facts.nodes)
        return replace(facts, nodes=tuple(nodes))

    return change


def replica(number: int, partition: int, **changes: object) -> Change:
    def change(facts: ClusterFacts) -> ClusterFacts:
        (found,) = (one for one in facts.nodes if one.name == f"n{number}")
        replicas = (
            replace(r, **changes) if r.partition == partition else r for r in found.replicas
        )
        return node(number, replicas=tuple(replicas))(facts)

    return change


def layout(**changes: object) -> Change:
    return lambda facts: replace(facts, layout=replace(facts.layout, **changes))


def member(number: int, **changes: object) -> Change:
    def change(facts: ClusterFacts) -> ClusterFacts:
        members = (replaced(m, **changes) if m.id == number else m for m in facts.layout.members)
        return layout(members=tuple(members))(facts)

    return change


def without(role: Role) -> list[Change]:
    return [member(number, roles=frozenset(Role) - {role}) for number in ALL]


def silent(*numbers: int, is_refused: bool = True) -> Change:
    names = [f"n{number}" for number in numbers]
    silences = tuple(f.UnresponsiveNode(name, "a reason", is_refused) for name in names)
    return lambda facts: replace(
        facts, nodes=tuple(n for n in facts.nodes if n.name not in names), silences=silences
    )


def work(**changes: object) -> Change:
    return node(1, work=f.WorkFacts(**changes))


def failing(blame: FailureSource, for_ms: int, code: str = "RT0010") -> tuple[f.FailureGroup]:
    return (
        f.FailureGroup(blame, "Cart/add", 7, "inv_1", for_ms, code, SECRET, "dp_1", "http://a"),
    )


LIMITED = (f.RateLimitedRetry("Cart/add", "inv_1", "2 per hour"),)


def held(status: str, for_ms: int) -> Change:
    return work(held_keys=(f.LockedKey("Cart", "inv_1", status, for_ms, for_ms, SECRET),))


def certificate(
    left_ms: int, lifetime_ms: int = 90 * DAY_MS, *, is_renewed: bool = False
) -> Change:
    found = f.CertificateFacts("n2.pem", left_ms, lifetime_ms, is_renewed)
    return node(2, security=f.SecurityFacts((found,)))


def stuck(number: int, obstacle: BlockedReason) -> Change:
    problem = f"LSN 7 ({SECRET})" if obstacle is BlockedReason.RECORD else "a problem"
    return replica(number, 0, is_leader=False, is_active=False, obstacle=obstacle, problem=problem)


def copies(replication: int, nodeset: tuple[int, ...] = ALL) -> Change:
    text = f"{{node: {replication}}}"
    return layout(
        log_replication=text, open_segments=(f.ReplicationGroup(nodeset, text, (0, 1, 2), 1),)
    )


def awaited(for_ms: int, **facts: object):
    return work(
        awaited_workers=(f.AwaitedWorkers("connect://shop/v1", "Shop", 2, for_ms, **facts),)
    )


def backup(age_ms: int | None, **changes: object) -> Change:
    """N1 uploads. What N2 has heard is older."""
    own = f.BackupFacts("s3://b/shop", 5000, age_ms=age_ms, is_uploader=True, **changes)
    heard = f.BackupFacts("s3://b/shop", 5000, age_ms=DAY_MS)
    return lambda facts: node(1, backup=own)(node(2, backup=heard)(facts))


def new_node(restore: f.RestoreFacts) -> Change:
    return lambda _: ClusterFacts(
        nodes=(f.NodeFacts("n1", awaits_provisioning=True, restore=restore),)
    )


N1_TAKES_OVER = replica(1, 2, is_leader=True)
LOST = {"storage_state": StorageState.DATA_LOSS}
DRAINED = {"storage_state": StorageState.READ_ONLY}
BEHIND, WAITING = ReplicaPosition(5, 5), ReplicaPosition(9, 9, is_writing=True)
STALLED_LEADER = replica(1, 0, progress=ReplicaPosition(5, 9), earlier=ReplicaPosition(5, 9))
HANGS = f.LogStoreFacts(syncing_ms=9000)
TO_N3 = f.PeerFacts(broken_links=(f.Link(3, 1),))

TABLE: list[tuple[list[Change], str, str]] = [
    ([], "", ""),
    ([node(1, load=f.LoadFacts(0.95, 2.5))], "note cores-idle", "--members auto"),
    ([node(1, load=f.LoadFacts(0.95, 0.4)), node(2, load=f.LoadFacts(0.5, 6))], "", ""),
    (
        [silent(3), N1_TAKES_OVER],
        "warning node-down",
        "one more failure would stop 3 logs",
    ),
    ([silent(3), N1_TAKES_OVER], "warning node-down", "would stop 3 logs, 1 partition and"),
    ([silent(3)], "error node-down", "the calls of partition 2 of 3 wait"),
    ([silent(2, 3)], "error node-down", "metadata-server recover --from N1"),
    ([silent(3, is_refused=False), N1_TAKES_OVER], "warning node-unresponsive", "N3 (n3) does not"),
    (
        [node(3, peers=f.PeerFacts(out_of_reach=(1, 2))), N1_TAKES_OVER],
        "warning node-cut-off",
        "N3 (n3) is cut off from N1 and N2",
    ),
    ([node(3, is_ready=False), N1_TAKES_OVER], "warning node-starting", "N3 (n3) is starting"),
    ([node(1, peers=f.PeerFacts(on_probation=(3,)))], "warning node-starting", "N3"),
    ([node(2, peers=TO_N3)], "warning link-broken", "between N2 and N3"),
    ([node(2, peers=f.PeerFacts(broken_links=(f.Link(3),)))], "error link-broken", "wait"),
    (
        [silent(3), N1_TAKES_OVER, copies(3)],
        "error replication-too-high, error node-down",
        "config set --log-replication 2",
    ),
    (
        [silent(3), N1_TAKES_OVER, member(3, **LOST)],
        "warning log-data-lost",
        "Start N3. If it stops again, follow its last line. It needs no repair if a second node",
    ),
    ([member(3, **LOST), node(3, vote=f.VoteFacts())], "warning log-data-lost", "repair --node N3"),
    (
        [member(2, **LOST), member(3, **LOST)],
        "error records-lost, error replication-too-high",
        "only",
    ),
    (
        [node(3, vote=f.VoteFacts())],
        "warning member-does-not-vote, note one-more-failure",
        "add-node",
    ),
    (
        [node(3, vote=None), member(3, roles=MEMBER_ROLES)],
        "warning member-does-not-vote, note one-more-failure",
        "remove-node N3",
    ),
    (without(Role.HTTP_INGRESS), "warning role-missing", "clients cannot call"),
    (without(Role.ADMIN), "warning role-missing", "no leader is appointed"),
    (
        [silent(3), N1_TAKES_OVER, node(1, replacements_in_ms={3: 240_000})],
        "warning node-down",
        "until 00:04:00 UTC, in 4 min",
    ),
    ([node(1, vote=f.VoteFacts(True, False, ALL, 3))], "error metadata-stopped", "cannot change"),
    ([node(3, disk=f.DiskFacts(0, GIB, True)), N1_TAKES_OVER], "error disk-full", "other nodes"),
    ([node(3, disk=f.DiskFacts(7 * GIB, 100 * GIB))], "warning disk-filling", "93 %"),
    ([node(3, disk=f.DiskFacts(70 * GIB, 1000 * GIB))], "", ""),
    (
        [node(3, disk=f.DiskFacts(GIB, 2 * GIB, full_in_ms=DAY_MS // 8))],
        "warning disk-filling",
        "3 h",
    ),
    ([node(3, log_store=f.LogStoreFacts(has_failed=True))], "warning log-store-failed", "failed"),
    ([node(3, log_store=f.LogStoreFacts(syncing_ms=9000))], "warning log-store-failed", "9 s"),
    ([node(3, log_store=f.LogStoreFacts(is_paused=True))], "warning log-store-failed", "space"),
    ([node(3, log_store=f.LogStoreFacts(damage="2 rows"))], "warning log-store-damaged", "2 rows"),
    ([replica(1, 0, progress=WAITING, earlier=WAITING)], "error log-stopped", "Log 0 takes no"),
    (
        [member(2, **DRAINED), member(3, **DRAINED)],
        "warning too-few-writable",
        "set-storage-state --node N2 --storage-state read-write",
    ),
    (
        [
            member(2, **DRAINED),
            member(3, **DRAINED),
            replica(1, 0, progress=WAITING, earlier=WAITING),
        ],
        "error too-few-writable",
        "only 1 log server is writable",
    ),
    (
        [layout(log_replication="{node: 4}")],
        "warning too-few-writable, warning too-few-copies",
        "--log-replication 3",
    ),
    ([node(3, disk=f.DiskFacts(delay_ms=900, is_failing=True))], "warning disk-slow", "0.9 s"),
    ([node(3, disk=f.DiskFacts(is_failing=True))], "warning disk-slow", "fast again"),
    ([node(3, disk=f.DiskFacts(delay_ms=900))], "", ""),
    ([node(3, disk=f.DiskFacts(is_failing=True), log_store=HANGS)], "warning log-store-failed", ""),
    (
        [STALLED_LEADER, node(1, log_store=HANGS)],
        "error log-store-failed, error replica-stalled",
        "does not write: the calls of partition 0 of 3 wait",
    ),
    ([STALLED_LEADER, replica(2, 0, is_leader=True)], "warning replica-stalled", "calls continue"),
    ([node(2, load=f.LoadFacts(paused=0.85))], "warning node-pauses", "85 %"),
    ([node(2, load=f.LoadFacts(paused=0.3))], "", ""),
    ([replica(1, 0, progress=WAITING)], "", ""),
    ([replica(1, 0, is_leader=False)], "error no-leader", "restatectl why partition 0"),
    (
        [stuck(2, BlockedReason.TRIM_GAP)],
        "warning replica-parked, note one-more-failure",
        "trim gap",
    ),
    (
        [stuck(1, BlockedReason.DAMAGE), stuck(2, BlockedReason.DAMAGE)],
        "error replica-damaged",
        "backup",
    ),
    (
        [stuck(1, BlockedReason.RECORD), stuck(2, BlockedReason.RECORD)],
        "error record-not-applied",
        "LSN 7",
    ),
    ([replica(2, 0, progress=BEHIND, earlier=BEHIND)], "warning replica-stalled", "LSN 5"),
    ([replica(2, 0, progress=BEHIND, earlier=ReplicaPosition(4, 9))], "", ""),
    ([replica(1, 0, progress=ReplicaPosition(10, 10))], "", ""),
    (
        [replica(2, 0, is_active=False, transfer=StoreTransfer(1, 5, 2 * GIB, GIB))],
        "warning replica-rebuilding, note one-more-failure",
        "1.0 GiB of 2.0 GiB from N1",
    ),
    ([replica(2, 0, is_active=False)], "warning too-few-replicas, note one-more-failure", "fewer"),
    ([replica(2, 0, differs_at_lsn=7)], "error replicas-differ", "partitions verify 0"),
    (
        [layout(ended_segments=(f.ReplicationGroup((1,), "{node: 1}", (0,)),))],
        "warning too-few-copies",
        "{node: 1} on N1",
    ),
    (
        [layout(ended_segments=(f.ReplicationGroup((1, 9), "{node: 2}", (0,)),))],
        "warning too-few-copies",
        "N9",
    ),
    ([copies(2, (1, 2))], "warning one-more-failure", "without one of N1 and N2"),
    ([copies(3)], "note one-more-failure", "3 logs"),
    ([layout(held_since_ms=0)], "error on-hold", "restatectl release"),
    (
        [work(retried=failing(FailureSource.DEPLOYMENT, 240_000))],
        "error deployment-fails",
        "for 4 min",
    ),
    ([work(retried=failing(FailureSource.DEPLOYMENT, 100))], "", ""),
    (
        [work(retried=failing(FailureSource.JOURNAL, 1))],
        "warning journal-mismatch",
        "why invocation inv_1",
    ),
    ([work(paused=failing(FailureSource.JOURNAL, 1))], "warning journal-mismatch", "Cart/add"),
    (
        [work(retried=failing(FailureSource.HANDLER, 60_000))],
        "warning handler-fails",
        "7 calls wait",
    ),
    (
        [
            work(retried=failing(FailureSource.HANDLER, 60_000)),
            node(2, work=f.WorkFacts(failing(FailureSource.HANDLER, 1))),
        ],
        "warning handler-fails",
        "14 calls wait",
    ),
    (
        [work(paused=failing(FailureSource.HANDLER, 1))],
        "warning invocations-paused",
        "resume --service Cart --handler add",
    ),
    (
        [work(paused=(f.FailureGroup(FailureSource.HANDLER, "Cart/add", 1, "inv_1", 1),))],
        "note invocations-paused",
        "resume inv_1",
    ),
    (
        [work(paused=failing(FailureSource.HANDLER, 1))],
        "warning invocations-paused",
        "after failures",
    ),
    (
        [work(paused=failing(FailureSource.HANDLER, 1, ""))],
        "note invocations-paused",
        "by an operator",
    ),
    ([held("paused", 5000)], "warning key-held", f"inv_1 is paused and holds Cart/{SECRET}"),
    ([held("suspended", 5000)], "", ""),
    ([held("suspended", DAY_MS)], "warning key-held", "24 h"),
    ([work(paused_queues={"vq_1": 5})], "note queue-paused", "vq_1/resume"),
    ([work(outboxes=(f.UndeliveredMessage(0, 60_000),))], "error outbox-stuck", "partition 0"),
    ([work(backlog=9000, earlier_backlog=10)], "warning backlog-grows", "9,000 calls"),
    ([work(backlog=9, earlier_backlog=10)], "", ""),
    (
        [work(backlog=90, earlier_backlog=10, throttle="the throttle x: 1 per second")],
        "warning backlog-grows",
        "calls wait for the throttle x: 1 per second",
    ),
    ([work(rate_limited=LIMITED)], "note handler-fails", "the rate limit of 2 per hour"),
    (
        [work(retried=failing(FailureSource.HANDLER, 60_000), rate_limited=LIMITED)],
        "warning handler-fails",
        "Further attempts wait for the rate limit of 2 per hour",
    ),
    (
        [work(schedules=(f.MissedRuns("night", 1, "inv_1"),))],
        "warning schedule-misses-runs",
        "inv_1",
    ),
    ([awaited(1000, has_workers=False)], "", ""),
    ([awaited(5000, has_workers=False)], "warning no-worker", "2 attempts of Shop"),
    ([awaited(90_000, has_workers=False)], "error no-worker", "connect://shop/v1 is connected"),
    ([awaited(20_000, has_workers=False, is_latest=False)], "note no-worker", "20 s"),
    (
        [
            awaited(
                5000, has_workers=False, is_latest=False, dropped={"Shop/a": "connect://shop/v2"}
            )
        ],
        "warning no-worker",
        "the release connect://shop/v2 lacks Shop/a",
    ),
    (
        [node(2, stalled_workers=(f.StalledWorker("connect://shop/v1", "web:7", True),))],
        "warning worker-stalled",
        "1 worker of connect://shop/v1 is stalled",
    ),
    ([node(2, abandoned_threads={"Hooks/post": 6})], "warning threads-abandoned", "6 threads"),
    ([node(2, crash_loops={"connect://shop/v2": 4})], "warning version-crash-loops", "4 times"),
    ([work(kept_versions={"connect://shop/v1": False})], "note workers-kept", "no objects"),
    ([awaited(5000, has_workers=True)], "note workers-full", "has room"),
    ([awaited(90_000, has_workers=True)], "warning workers-full", "90 s"),
    (
        [
            work(
                paused=(
                    f.FailureGroup(
                        f.FailureSource.HANDLER, "A/b", 2, "inv_1", 9, "RT0011", is_stranded=True
                    ),
                )
            )
        ],
        "warning invocations-stranded",
        "2 invocations of A/b",
    ),
    ([work(hook_problems=("the hook 'A/b' is gone",))], "warning hook-unusable", "'A/b'"),
    ([replica(1, 0, repository_failure="denied")], "warning repository-fails", "denied"),
    ([node(2, provider=f.JwksFacts("401", False, True))], "error provider-keys-missing", "401"),
    ([node(2, provider=f.JwksFacts("401"))], "warning provider-keys-missing", "refused"),
    ([node(2, provider=f.JwksFacts("", True, True))], "warning provider-keys-missing", "new"),
    ([node(2, security=f.SecurityFacts(rejected_files=("/t",)))], "warning file-rejected", "/t"),
    ([node(2, trace_problem="no route")], "warning traces-lost", "no route"),
    ([backup(None, problem="wait", claim_wait_ms=12_000)], "note backup-behind", "about 12 s"),
    ([backup(6000)], "", ""),
    ([backup(240_000, problem="denied")], "warning backup-fails", "may cost the last 4 min"),
    ([backup(9000, problem="no tail"), silent(3)], "error node-down", "N3"),
    ([backup(240_000)], "warning backup-behind", "the last 4 min"),
    ([backup(None)], "note backup-behind", "may cost everything"),
    ([backup(None, running_ms=DAY_MS)], "warning backup-behind", "No full backup"),
    ([backup(9000, gap=f.BackupGap(9000, 0, True))], "warning backup-behind", "has a gap"),
    ([backup(10_001)], "warning backup-behind", "the last 10 s"),
    ([backup(None, ends_in_future=True)], "warning backup-behind", "a clock was wrong"),
    ([backup(1000, damage="a file is missing")], "warning backup-damaged", "next full backup"),
    (
        [backup(1000, verified=f.VerificationFacts(9, "lost", False))],
        "warning backup-unverified",
        "it may",
    ),
    (
        [backup(1000, verified=f.VerificationFacts(9, "lost"))],
        "note backup-unverified",
        "an earlier time",
    ),
    ([backup(1000, running_ms=DAY_MS, verify_interval_ms=DAY_MS)], "", ""),
    (
        [backup(1000, running_ms=DAY_MS, verify_interval_ms=9)],
        "warning backup-unverified",
        "overdue",
    ),
    ([backup(1000, verified=f.VerificationFacts(2 * DAY_MS), verify_interval_ms=DAY_MS)], "", ""),
    ([backup(1000, replay_ms=900_000, replay_ms_max=600_000)], "warning restore-slow", "15 min"),
    ([backup(1000, replay_ms=900_000)], "", ""),
    ([backup(1000, gap=f.BackupGap(9000, DAY_MS))], "note backup-gap", "a gap of 9 s"),
    ([new_node(f.RestoreFacts("a backup", "s3://b"))], "error awaits-restore", "--from s3://b"),
    ([new_node(f.RestoreFacts("it runs", None, True))], "error awaits-restore", "n1 restores"),
    ([replica(1, 0, untrimmed="a setting")], "warning logs-not-trimmed", "a setting"),
    ([replica(1, 0, untrimmed=f.NO_SNAPSHOT_INTERVAL)], "warning logs-not-trimmed", "such as"),
    ([certificate(3 * DAY_MS)], "warning certificate-expires", "expires in 3 days"),
    ([certificate(DAY_MS // 2, DAY_MS, is_renewed=True)], "", ""),
    ([certificate(-5000)], "error certificate-expired", "expired 5 s ago"),
    ([node(1, peers=f.PeerFacts(clocks_ahead_ms={2: -9000}))], "warning clock-wrong", "behind"),
    (
        [node(2, options={"worker.durability-mode": "none"})],
        "warning options-differ",
        "unset on N1",
    ),
    ([node(2, options={"gossip-num-peers": "3"})], "note options-differ", "3 on N2"),
    ([member(2, binary_version="0.2.0+format.2")], "note mixed-releases", "0.2.0 on N2"),
    ([member(2, binary_version="0.1.0+format.2")], "note mixed-releases", "0.2.0 on N2"),
    ([member(2, binary_version=None)], "note mixed-releases", "0.1.0 on N2"),
    ([node(2, security=f.SecurityFacts(open_ports=("0.0.0.0:1",)))], "note ports-open", "0.0.0.0"),
    (
        [node(2, security=f.SecurityFacts(mounted_files={"/t": False}))],
        "note file-mounted-alone",
        "/t",
    ),
    (
        [node(2, security=f.SecurityFacts(mounted_files={"/t": True}))],
        "warning file-mounted-alone",
        "/t",
    ),
    ([node(2, security=f.SecurityFacts(has_side_door=True))], "warning nodes-port-open", "secret"),
    ([node(2, awaiting_restart=("bind-port",))], "note restart-pending", "bind-port"),
    ([node(1, frozen_leaders={2: 3})], "warning leader-frozen", "leadership unfreeze 2"),
    ([lambda facts: replace(facts, layout=None)], "error not-joined", "majority"),
    ([silent(*ALL), lambda facts: replace(facts, layout=None)], "error no-answer", "a reason"),
]


def changed(changes: list[Change]) -> ClusterFacts:
    facts = sound()
    for change in changes:
        facts = change(facts)
    return facts


@pytest.mark.parametrize(("changes", "expected", "words"), TABLE, ids=[row[1] for row in TABLE])
def test_findings(changes: list[Change], expected: str, words: str) -> None:
    """Goal: one finding for each cause, which a bundle gives again without users' text. How: the
    table, also through JSON.
    """
    facts = changed(changes)
    findings = judge(facts).findings
    assert ", ".join(f"{one.severity} {one.code}" for one in findings) == expected
    assert words in msgspec.json.encode(findings[:1]).decode()
    assert all(one.subjects and one.evidence and one.remedy.command for one in findings)
    stored = msgspec.json.encode(without_users_text(facts))
    offline = judge(msgspec.json.decode(stored, type=ClusterFacts))
    assert [one.code for one in offline.findings] == [one.code for one in findings]
    assert SECRET.encode() not in stored


@pytest.mark.parametrize(
    "stop",
    [
        replica(3, 2, progress=BEHIND, earlier=BEHIND),
        replica(3, 2, progress=WAITING, earlier=WAITING),
    ],
    ids=["it applies nothing", "it commits nothing"],
)
def test_no_finding_says_that_calls_continue_while_a_leader_is_stalled(stop: Change) -> None:
    """Goal: findings do not contradict each other. How: each row, with a stalled leader."""
    for changes, expected, _ in TABLE:
        if N1_TAKES_OVER not in changes:
            findings = judge(changed([stop, *changes])).findings
            assert not [one for one in findings if "calls continue" in one.summary], expected


def test_each_code_has_a_row() -> None:
    """Goal: the manual lists no finding that no rule gives. How: compare with the table."""
    named = {part.split()[1] for _, expected, _ in TABLE for part in expected.split(", ") if part}
    assert named == {code.text for code in FindingCode}


@pytest.mark.slow
def test_two_faults_never_cancel_each_other() -> None:
    """Goal: a rule that leaves a symptom to another never makes a cluster healthy. How: all
    pairs of rows; if one is unhealthy and its facts are still there, so is the pair.
    """
    unhealthy = [row for row, expected, _ in TABLE if expected.startswith(("error", "warning"))]
    for first, second in combinations(unhealthy, 2):
        try:
            facts = changed([*first, *second])
        except (
            ValueError,
            TypeError,
            AttributeError,
        ):  # the first has removed what the second edits
            continue
        assert judge(facts).verdict is not HealthStatus.HEALTHY, facts


def test_a_direct_answer_replaces_a_silence() -> None:
    """Goal: documents of several nodes give one. How: N3 is silent for N1, and has newer
    metadata.
    """
    first, direct = silent(3)(sound()), layout(versions=(2, 1, 1))(silent(1, 2)(sound()))
    both = joined([first, direct])
    assert (len(both.nodes), both.silences, both.layout) == (3, (), direct.layout)
