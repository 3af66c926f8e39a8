"""Which seed finds each mutant of the simulator `cluster`, for `tests/sim` and `--find-mutants`.

For each mutant, `--find-mutants` first tries the seed that has found it before, in several orders
of the callbacks. The seed keeps its scenario and its faults, so it usually finds the bug again
after the timing of the product has changed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from restate_node.sim.run import RunOptions
from restate_node.sim.simulators import run_silently

SEEDS_MAX: Final = 300
ORDERS_MAX: Final = 12
FIRST_SEEDS: Final = {
    "ack-before-fsync": 175,
    "alive-is-enough": 44,
    "attach-loses-outcome": 4,
    "batch-overtakes-backlog": 4,
    "damaged-store-stays": 15,
    "full-backlog-acknowledges": 4,
    "hasty-founder": 21,
    "highest-offset-is-new": 4,
    "hook-calls-itself": 4,
    "journal-entry-overwritten": 69,
    "killed-keeps-key": 141,
    "last-come-first-served": 4,
    "late-report-counts": 9,
    "leaders-swing": 10,
    "leaders-uncounted": 174,
    "lock-released-early": 12,
    "members-count-as-copies": 3,
    "missed-trim-is-kept": 68,
    "name-is-one-node": 2,
    "no-detour": 2,
    "patch-under-handler": 246,
    "pause-is-only-said": 7,
    "pause-sends-no-event": 4,
    "queued-run-forgotten": 9,
    "reference-without-value": 57,
    "start-before-reports": 7,
    "missed-timer-defers": 7,
    "loser-fails-call": 7,
    "release-out-of-order": 2,
    "restart-loses-promises": 4,
    "restart-loses-state": 4,
    "retry-forgets-kept-calls": 38,
    "retry-keeps-refunds": 39,
    "rot-unnoticed": 72,
    "schedule-continues-from-now": 14,
    "schedule-resumes-at-last-run": 14,
    "skip-epoch-check": 4,
    "skip-trim-gap": 230,
    "slow-is-dead": 95,
    "start-before-durable": 4,
    "stop-frees-key": 31,
    "stop-frees-slot": 40,
    "successor-only-in-log": 44,
    "successor-repeats-ids": 9,
    "timer-early": 19,
    "tokens-pile-up": 22,
    "trim-past-durable-point": 173,
}
"""The first seed that finds each mutant, as `--find-mutants` prints it; 1 if a name is missing. An
outdated seed only costs time."""
TELLING: Final = {
    "leaders-swing": "C2",
    "leaders-uncounted": "C4",
    "damaged-store-stays": "C7",
    "members-count-as-copies": "C8",
    "missed-trim-is-kept": "D1",
    "late-report-counts": "P11",
    "attach-loses-outcome": "P12",
    "pause-is-only-said": "P13",
    "start-before-durable": "P14",
    "successor-repeats-ids": "P10",
    "hook-calls-itself": "P15",
    "pause-sends-no-event": "P15",
    "restart-loses-promises": "P16",
    "restart-loses-state": "P16",
    "last-copy-deleted": "P18",
    "no-detour": "V5",
    "start-before-reports": "K6",
    "missed-timer-defers": "K8",
    "loser-fails-call": "K8",
    "tokens-pile-up": "F2",
    "last-come-first-served": "F3",
    "schedule-continues-from-now": "T1",
    "retry-forgets-kept-calls": "O4",
    "retry-keeps-refunds": "O5",
    "restarts-share-a-seed": "O5",
    "callee-keeps-its-seed": "O5",
    "stop-frees-key": "O3",
    "stop-frees-slot": "O3",
    "stop-holds-all-back": "F5",
    "waiting-frees-slot": "F4",
}
"""The invariant that must find each of these mutants. Findings of other checkers do not count."""
RARE: Final = (
    "cancel-forgets-callers",
    "cancel-wakes-nobody",
    "data-loss-node-authoritative",
    "drained-worker-is-eligible",
    "effect-applied-twice",
    "future-is-false",
    "hasty-controller",
    "import-short-file",
    "latest-without-condition",
    "leaders-pile-up",
    "lost-outbox-message",
    "lowering-is-ignored",
    "move-ignores-growth",
    "move-wakes",
    "older-copy-serves",
    "one-slot-too-many",
    "raft-commits-alone",
    "read-only-in-nodesets",
    "read-without-round",
    "replaced-after-seconds",
    "restart-is-only-said",
    "restart-takes-callees",
    "silence-is-health",
    "trim-forgets-replica",
    "update-forgets-waiting-run",
)
"""The mutants that few seeds reveal. `tests/sim/test_mutants.py` has a cluster and faults for
each."""


def find_seed(simulator: str, mutant: str, seeds: Iterable[int] | None = None) -> int | None:
    """The first of the seeds whose run detects the mutant, or None.

    By default the known seed is tried first, with several callback orders. Its faults still suit
    the mutant after the timing of the product has changed.
    """
    is_cluster = simulator == "cluster"
    code = TELLING.get(mutant, "") if is_cluster else ""
    runs = [RunOptions(seed, mutant) for seed in seeds or range(1, SEEDS_MAX + 1)]
    if is_cluster and not seeds and mutant in FIRST_SEEDS:
        runs[:0] = (RunOptions(FIRST_SEEDS[mutant], mutant, order=at) for at in range(ORDERS_MAX))
    for run in runs:
        findings = run_silently(simulator, run).findings
        if any(not code or finding.startswith(f"{code} violated") for finding in findings):
            return run.seed
    return None
