"""`python -m restate_node.sim.hosts`: runs seeds in which hosts have several members.

`sim.seed_command` has the flags and the exit code.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from restate_node.runtime.simulated.substitution import Substitution
from restate_node.sim.history.timeline import Sink
from restate_node.sim.hosts.run import run_seed
from restate_node.sim.seed_command import run_seeds


def main(arguments: Sequence[str] | None = None) -> int:
    """The command; returns the exit code."""
    return run_seeds("hosts", "hosts", _run, arguments)


def _run(seed: int, bug: Sequence[Substitution], sink: Sink | None) -> tuple[str, Sequence[str]]:
    outcome = run_seed(seed, bug, sink)
    return f"{outcome.members} members, {outcome.transfers} transfers", outcome.findings


if __name__ == "__main__":
    sys.exit(main())
