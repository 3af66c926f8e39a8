"""`python -m restate_node.sim.hosts`: runs seeds in which hosts have several members.

The flags and the exit code are those of `restate_node.sim.restoring`.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from importlib.util import find_spec

from restate_node.runtime.terminal import print_any_text
from restate_node.sim.__main__ import seed_range
from restate_node.sim.hosts.run import run_seed
from restate_node.sim.mutant import Mutant


def main(arguments: Sequence[str] | None = None) -> int:
    """The command; returns the exit code."""
    print_any_text()
    mutants = _mutants()
    parser = argparse.ArgumentParser(prog="python -m restate_node.sim.hosts")
    parser.add_argument("--seeds", "--seed", type=seed_range, default=range(1, 2), metavar="A-B")
    parser.add_argument("--mutant", choices=sorted(mutants), help="put this bug into the system")
    parser.add_argument("--verbose", action="store_true", help="one line per event, as it happens")
    options = parser.parse_args(arguments)
    bug = mutants[options.mutant].substitutions if options.mutant else ()
    failed: list[int] = []
    for seed in options.seeds:
        outcome = run_seed(seed, bug, print if options.verbose else None)
        verdict = "FAILED" if outcome.findings else "ok    "
        summary = f"{verdict}  {outcome.members} members, {outcome.transfers} transfers"
        print(f"seed {seed:<6} {summary}", *outcome.findings, sep="\n  ", flush=True)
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
    from restate_node.sim.mutants.hosts import MUTANTS

    return MUTANTS


if __name__ == "__main__":
    sys.exit(main())
