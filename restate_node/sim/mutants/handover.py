"""Deliberate bugs in the handover of running steps to a new leader."""

from __future__ import annotations

from restate_node.protocol.invocation.attempt_state import AttemptMachine
from restate_node.protocol.invocation.handover import Deferrals
from restate_node.roles.worker.leader.handover.reports import TermReports
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant


@mutant(TermReports, "all_applied")
async def start_before_reports(_: Original, _reports: TermReports) -> None:
    """A new leader starts a deferred call before the former leader's reports are applied (K6)."""


@mutant(Deferrals, "missed")
def missed_timer_defers(_: Original, *_arguments: object) -> None:
    """A new leader defers a call whose timer has fired just before the move (K8)."""


@mutant(AttemptMachine, "close")
def loser_fails_call(original: Original, machine: AttemptMachine) -> None:
    """The failure of a kept attempt counts, although its handler has missed a result (K8)."""
    has_missed_news = machine.has_missed_news
    original(machine)
    machine.has_missed_news = has_missed_news
