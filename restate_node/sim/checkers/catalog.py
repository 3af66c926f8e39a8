"""All checkers, in order of their names."""

from __future__ import annotations

from typing import Final

from restate_node.sim.checkers import (
    acknowledged_ends,
    acknowledged_readable,
    applied_once,
    applied_reaches_tail,
    calls_find_detour,
    chains_contiguous,
    damage_never_read,
    disks_bounded,
    drained_owns_nothing,
    durable_before_start,
    effects_once,
    ended_acts_no_more,
    hosts_count,
    invocations_end,
    journal_immutable,
    leader_after_heal,
    leaders_spread,
    leaders_stay,
    leaders_wanted,
    limits_hold,
    moments_once,
    no_change_when_quiet,
    nodesets_satisfy,
    offsets_once,
    one_cluster,
    one_leader_per_epoch,
    one_raft_leader,
    one_result,
    one_value_per_lsn,
    one_writer_per_key,
    operators_obeyed,
    outage_ends,
    outcomes_agree,
    raft_leader_complete,
    raft_logs_match,
    raft_state_machine,
    redundancy_returns,
    registers_linearizable,
    replicas_agree,
    sealed_final,
    snapshot_and_replay,
    snapshots_only_rise,
    status_honest,
    tail_monotone,
    timers,
    trim_below_durable,
)
from restate_node.sim.checkers.checker import Checker

CONTROL_CHECKERS: Final[tuple[Checker, ...]] = (
    nodesets_satisfy.CHECKER,
    no_change_when_quiet.CHECKER,
    drained_owns_nothing.CHECKER,
    leaders_spread.CHECKER,
    leaders_wanted.CHECKER,
    redundancy_returns.CHECKER,
    outage_ends.CHECKER,
)
"""Invariants of a cluster at rest. A run waits for them as long as V2 allows."""

TRUTH_CHECKERS: Final[tuple[Checker, ...]] = (
    acknowledged_readable.CHECKER,
    one_value_per_lsn.CHECKER,
    tail_monotone.CHECKER,
    sealed_final.CHECKER,
    chains_contiguous.CHECKER,
    trim_below_durable.CHECKER,
    damage_never_read.CHECKER,
    snapshots_only_rise.CHECKER,
    one_raft_leader.CHECKER,
    raft_logs_match.CHECKER,
    raft_leader_complete.CHECKER,
    raft_state_machine.CHECKER,
    one_cluster.CHECKER,
    hosts_count.CHECKER,
    registers_linearizable.CHECKER,
    replicas_agree.CHECKER,
    one_leader_per_epoch.CHECKER,
    applied_once.CHECKER,
    journal_immutable.CHECKER,
    one_writer_per_key.CHECKER,
    one_result.CHECKER,
    timers.NEVER_EARLY,
    snapshot_and_replay.CHECKER,
    *limits_hold.CHECKERS,
    effects_once.CHECKER,
    ended_acts_no_more.CHECKER,
    outcomes_agree.CHECKER,
    operators_obeyed.CHECKER,
    durable_before_start.CHECKER,
    status_honest.CHECKER,
    moments_once.CHECKER,
    offsets_once.CHECKER,
)
"""Invariants that hold under all faults: a cluster may refuse requests, but never return wrong
results.
"""

CHECKERS: Final[tuple[Checker, ...]] = (
    *TRUTH_CHECKERS,
    leader_after_heal.CHECKER,
    applied_reaches_tail.CHECKER,
    timers.ALL_RING,
    acknowledged_ends.CHECKER,
    invocations_end.CHECKER,
    *CONTROL_CHECKERS,
    leaders_stay.CHECKER,
    calls_find_detour.CHECKER,
    disks_bounded.CHECKER,
)
"""All invariants of a cluster that has lost no more than it tolerates."""
