"""The simulators, in the one form in which `python -m restate_node.sim` runs them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from importlib import import_module
from importlib.util import find_spec
from typing import Final

from restate_node.runtime.simulated.patching import Patch
from restate_node.sim import space
from restate_node.sim.defects import run as defects
from restate_node.sim.diagnosis.trial import run_trial
from restate_node.sim.history.timeline import Sink
from restate_node.sim.hosts import run as hosts
from restate_node.sim.importing import run as importing
from restate_node.sim.links import run as links
from restate_node.sim.mutant import Mutant
from restate_node.sim.restoring import run as restoring
from restate_node.sim.run import Report, RunOptions, run_seed
from restate_node.sim.workers import run as workers

RIGHT_SHARE_MIN: Final = 0.9
"""The share of the seeds whose diagnosis must name the right cause first."""


@dataclass(frozen=True, slots=True)
class SeedResult:
    """The result of one seed. Without findings, all invariants hold."""

    seed: int
    summary: str
    findings: tuple[str, ...]
    story: str = ""
    """A longer report that is printed in place of the findings, if the simulator has one."""
    marks: tuple[str, ...] = ()
    """Labels for what happened in the run, which `Simulator.conclude` counts over all seeds."""


@dataclass(frozen=True, slots=True)
class Simulator:
    """One kind of simulated run, as the command line selects it."""

    run: Callable[[RunOptions, Sink | None], SeedResult]
    mutants_module: str | None = None
    conclude: Callable[[Sequence[SeedResult]], bool] = lambda _: True
    """Prints what only all seeds together show, and returns whether that is good."""

    def mutants(self) -> Mapping[str, Mutant]:
        """The planted bugs by name. The source tree has them, and an installed package has none."""
        if self.mutants_module is None or find_spec("restate_node.sim.mutants") is None:
            return {}
        return import_module(f"restate_node.sim.mutants.{self.mutants_module}").MUTANTS


def _bug(simulator: str, options: RunOptions) -> Sequence[Patch]:
    if options.mutant is None:
        return ()
    return SIMULATORS[simulator].mutants()[options.mutant].patches


def _cluster(options: RunOptions, sink: Sink | None) -> SeedResult:
    report = run_seed(options, sink)
    summary = (
        f"{len(report.faults)} faults, {report.acknowledged} records, {report.patched} commands, "
        f"{report.swapped} swaps, {report.answered} calls, "
        f"{report.seconds:.1f}s in {report.steps} steps, trace {report.trace_hash[:12]}"
    )
    return SeedResult(report.seed, summary, report.findings, failure_text(report, options.mutant))


def _streams(options: RunOptions, sink: Sink | None) -> SeedResult:
    """Run the cluster and the faults of the seed, with writers and readers of streams."""
    report = run_seed(replace(options, has_streams=True), sink, _bug("streams", options))
    summary = (
        f"{len(report.faults)} faults, {report.streams_read} streams read, "
        f"{report.seconds:.1f}s in {report.steps} steps, trace {report.trace_hash[:12]}"
    )
    story = failure_text(report, options.mutant, "streams --seed")
    return SeedResult(report.seed, summary, report.findings, story)


def failure_text(report: Report, mutant: str | None = None, arguments: str = "--seed") -> str:
    """The last events, the faults, the command that repeats the run, and last the violations."""
    planted = "" if mutant is None else f" --mutant {mutant}"
    lines = [
        "",
        f"the last {len(report.story)} events:",
        *report.story,
        "",
        "faults, by seconds since the trouble began:",
        *(f"  {fault.at:7.3f}  {fault}" for fault in report.faults),
        "",
        f"replay: python -m restate_node.sim {arguments} {report.seed}{planted} --verbose",
        "",
        f"seed {report.seed} failed",
        *(f"  {finding}" for finding in report.findings),
    ]
    return "\n".join(lines)


def _restoring(options: RunOptions, sink: Sink | None) -> SeedResult:
    """Lose a cluster and restore it. Then let another one prove its backup."""
    seed, bug = options.seed, _bug("restoring", options)
    outcome = restoring.run_seed(seed, bug, sink)
    restored = "not restored"
    if (found := outcome.summary) is not None:
        restored = (
            f"{found.former_partitions} to {found.partitions} partitions, {found.records} records "
            f"replayed, {found.outlook.messages} messages on their way"
        )
    summary = f"{outcome.transfers} transfers, {restored}, trace {outcome.trace_hash[:12]}"
    restores, findings = restoring.prove_seed(seed, bug, sink)
    return SeedResult(seed, f"{summary}; {restores} trial restores", outcome.findings + findings)


def _importing(options: RunOptions, sink: Sink | None) -> SeedResult:
    outcome = importing.run_seed(options.seed, (), sink)
    return SeedResult(options.seed, outcome.summary, outcome.findings)


def _hosts(options: RunOptions, sink: Sink | None) -> SeedResult:
    outcome = hosts.run_seed(options.seed, _bug("hosts", options), sink)
    summary = f"{outcome.members} members, {outcome.transfers} transfers"
    return SeedResult(options.seed, summary, outcome.findings)


def _links(options: RunOptions, sink: Sink | None) -> SeedResult:
    outcome = links.run_seed(options.seed, _bug("links", options), sink)
    return SeedResult(options.seed, str(outcome.fault), outcome.findings)


def _space(options: RunOptions, sink: Sink | None) -> SeedResult:
    outcome = space.run_seed(options.seed, _bug("space", options), sink)
    summary = f"{outcome.settings}: recovered in {outcome.recovery_seconds:.1f}s"
    return SeedResult(options.seed, summary, outcome.findings)


def _workers(options: RunOptions, sink: Sink | None) -> SeedResult:
    outcome = workers.run_seed(options.seed, _bug("workers", options), sink)
    summary = (
        f"{outcome.faults} faults, {outcome.calls} calls, {outcome.unanswered} with 503, "
        f"trace {outcome.trace_hash[:12]}"
    )
    return SeedResult(options.seed, summary, outcome.findings)


def _defects(options: RunOptions, sink: Sink | None) -> SeedResult:
    outcome = defects.run_seed(options.seed, _bug("defects", options), sink)
    summary = f"{outcome.messages} random messages, {outcome.rows} rows shown"
    return SeedResult(options.seed, summary, outcome.findings)


def _diagnosis(options: RunOptions, sink: Sink | None) -> SeedResult:
    """Run one trial of the diagnosis.

    A wrong cause is counted, but is no failure: a few are allowed.
    """
    outcome = run_trial(options.seed, sink)
    seen = {
        "wrong cause": outcome.wrong_cause,
        "red": outcome.red_polls,
        "falsely healthy": outcome.falsely_healthy,
        "false alarm": outcome.false_alarms,
    }
    findings = [f"falsely healthy: {line}" for line in outcome.falsely_healthy[:1]]
    findings += [f"false alarm: {line}" for line in outcome.false_alarms[:1]]
    summary = outcome.cause
    if outcome.wrong_cause:
        summary += f": wrong cause: {outcome.wrong_cause[0]}"
    marks = tuple(mark for mark, found in seen.items() if found)
    return SeedResult(options.seed, summary, tuple(findings), marks=marks)


def _conclude_diagnosis(results: Sequence[SeedResult]) -> bool:
    seeds, count = len(results), Counter(mark for result in results for mark in result.marks)
    right, healthy = seeds - count["wrong cause"], count["falsely healthy"]
    print(f"right cause first: {right} of {seeds} seeds ({right / seeds:.1%})")
    print(f"healthy while a checker is red: {healthy} of {count['red']} seeds with a red checker")
    print(f"warnings about a quiet cluster: {count['false alarm']} of {seeds} seeds")
    return right >= RIGHT_SHARE_MIN * seeds


SIMULATORS: Final[Mapping[str, Simulator]] = {
    "cluster": Simulator(_cluster, "catalog"),
    "restoring": Simulator(_restoring, "backups"),
    "importing": Simulator(_importing),
    "hosts": Simulator(_hosts, "hosts"),
    "links": Simulator(_links, "demotions"),
    "space": Simulator(_space, "space"),
    "streams": Simulator(_streams, "streams"),
    "workers": Simulator(_workers, "workers"),
    "defects": Simulator(_defects, "defects"),
    "diagnosis": Simulator(_diagnosis, conclude=_conclude_diagnosis),
}


def run_silently(simulator: str, options: RunOptions) -> SeedResult:
    """Run one seed without output. The arguments can be sent to another process."""
    return SIMULATORS[simulator].run(options, None)
