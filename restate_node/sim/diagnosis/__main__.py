"""`python -m restate_node.sim.diagnosis`: prints how often the diagnosis is right.

The exit code is 1 if the right cause comes first in less than 90 % of the seeds, or if the verdict
is ever falsely healthy or falsely alarming.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from typing import Final

from restate_node.sim.diagnosis.trial import Outcome, run_trial

RIGHT_SHARE_MIN: Final = 0.9


def main(arguments: Sequence[str] | None = None) -> int:
    """The command; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m restate_node.sim.diagnosis",
        description="Simulated clusters with one lasting fault each: does `doctor` name it?",
    )
    parser.add_argument("--seeds", type=int, default=200, metavar="N", help="how many (200)")
    parser.add_argument("--first", type=int, default=1, metavar="SEED", help="where to begin (1)")
    options = parser.parse_args(arguments)
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    outcomes = [_shown(run_trial(options.first + n)) for n in range(options.seeds)]
    right = sum(not one.wrong_cause for one in outcomes)
    red = sum(bool(one.red_looks) for one in outcomes)
    healthy = sum(bool(one.falsely_healthy) for one in outcomes)
    alarms = sum(bool(one.false_alarms) for one in outcomes)
    print(f"right cause first: {right} of {len(outcomes)} seeds ({right / len(outcomes):.1%})")
    print(f"healthy while a checker is red: {healthy} of {red} seeds with a red checker")
    print(f"warnings about a quiet cluster: {alarms} of {len(outcomes)} seeds")
    return int(right < RIGHT_SHARE_MIN * len(outcomes) or healthy > 0 or alarms > 0)


def _shown(outcome: Outcome) -> Outcome:
    mistakes = {
        "wrong cause": outcome.wrong_cause,
        "falsely healthy": outcome.falsely_healthy,
        "false alarm": outcome.false_alarms,
    }
    for mistake, lines in mistakes.items():
        if lines:
            print(f"seed {outcome.seed}, {outcome.cause}: {mistake}: {lines[0]}", flush=True)
    return outcome


if __name__ == "__main__":
    sys.exit(main())
