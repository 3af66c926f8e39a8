"""The command line of the simulator's separate runs, `restoring` and `hosts`.

    --seed 7 --verbose           one run, with the log of its nodes
    --seeds 1-50                 many runs
    --seeds 1-50 --mutant NAME   with this bug in the product, until a seed finds it

The exit code is 1 if a seed failed (with a mutant: if none did).
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from importlib.util import find_spec
from typing import TypeAlias

from restate_node.runtime.simulated.substitution import Substitution
from restate_node.runtime.terminal import print_any_text
from restate_node.sim.__main__ import seed_range
from restate_node.sim.history.timeline import Sink
from restate_node.sim.mutant import Mutant

RunSeed: TypeAlias = Callable[[int, Sequence[Substitution], Sink | None], tuple[str, Sequence[str]]]
"""Runs one seed with a bug, and returns a summary and the findings."""


def run_seeds(name: str, mutants_name: str, run: RunSeed, arguments: Sequence[str] | None) -> int:
    """Run the command `sim.NAME`, with the bugs of that module of `sim.mutants`."""
    print_any_text()
    mutants = _mutants(mutants_name)
    parser = argparse.ArgumentParser(prog=f"python -m restate_node.sim.{name}")
    parser.add_argument("--seeds", "--seed", type=seed_range, default=range(1, 2), metavar="A-B")
    parser.add_argument("--mutant", choices=sorted(mutants), help="put this bug into the system")
    parser.add_argument("--verbose", action="store_true", help="one line per event, as it happens")
    options = parser.parse_args(arguments)
    bug = mutants[options.mutant].substitutions if options.mutant else ()
    failed: list[int] = []
    for seed in options.seeds:
        summary, findings = run(seed, bug, print if options.verbose else None)
        verdict = "FAILED" if findings else "ok    "
        print(f"seed {seed:<6} {verdict}  {summary}", *findings, sep="\n  ", flush=True)
        failed += [seed] if findings else []
        if failed and bug:
            print(f"found {options.mutant} with seed {seed}")
            return 0
    print(f"{options.mutant} was not found" if bug else f"failed: {failed or 'none'}")
    return 1 if failed or bug else 0


def _mutants(name: str) -> Mapping[str, Mutant]:
    """Installed packages have none."""
    if find_spec("restate_node.sim.mutants") is None:
        return {}
    return import_module(f"restate_node.sim.mutants.{name}").MUTANTS
