"""Deliberate bugs in the handover of running steps to a new leader."""

from __future__ import annotations

from restate_node.roles.worker.leader.term_reports import TermReports
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant


@mutant(TermReports, "all_applied")
async def release_before_reports(_: Original, _reports: TermReports) -> None:
    """A new leader starts a held invocation before the former leader's reports are applied (K6)."""
