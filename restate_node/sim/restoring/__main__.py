"""`python -m restate_node.sim.restoring`: runs seeds that lose a cluster and restore it.

    --seed 7 --verbose           one run, with the log of its nodes
    --seeds 1-50                 many runs
    --seeds 1-50 --mutant NAME   with this bug in the product, until a seed finds it

The exit code is 1 if a seed failed (with a mutant: if none did).
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from importlib.util import find_spec

from restate_node.runtime.terminal import print_any_text
from restate_node.sim.__main__ import seed_range
from restate_node.sim.mutant import Mutant
from restate_node.sim.restoring.run import Outcome, run_seed


def main(arguments: Sequence[str] | None = None) -> int:
    """The command; returns the exit code."""
    print_any_text()
    mutants = _mutants()
    parser = argparse.ArgumentParser(prog="python -m restate_node.sim.restoring")
    parser.add_argument("--seeds", "--seed", type=seed_range, default=range(1, 2), metavar="A-B")
    parser.add_argument("--mutant", choices=sorted(mutants), help="put this bug into the system")
    parser.add_argument("--verbose", action="store_true", help="one line per event, as it happens")
    options = parser.parse_args(arguments)
    bug = mutants[options.mutant].substitutions if options.mutant else ()
    failed: list[int] = []
    for seed in options.seeds:
        outcome = run_seed(seed, bug, print if options.verbose else None)
        print(f"seed {seed:<6} {_summary(outcome)}", *outcome.findings, sep="\n  ", flush=True)
        failed += [seed] if outcome.findings else []
        if failed and bug:
            print(f"found {options.mutant} with seed {seed}")
            return 0
    print(f"{options.mutant} was not found" if bug else f"failed: {failed or 'none'}")
    return 1 if failed or bug else 0


def _mutants() -> Mapping[str, Mutant]:
    """Installed packages have none."""
    if find_spec("restate_node.sim.mutants") is None:
        return {}
    from restate_node.sim.mutants.backups import MUTANTS

    return MUTANTS


def _summary(outcome: Outcome) -> str:
    verdict, found = "FAILED" if outcome.findings else "ok    ", outcome.summary
    restored = (
        "not restored"
        if found is None
        else f"{found.former_partitions} to {found.partitions} partitions, {found.records} records "
        f"replayed, {found.outlook.messages} messages on their way"
    )
    return f"{verdict}  {outcome.transfers} transfers, {restored}, trace {outcome.trace_hash[:12]}"


if __name__ == "__main__":
    sys.exit(main())
