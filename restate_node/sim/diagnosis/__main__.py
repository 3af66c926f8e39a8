"""Another form of `python -m restate_node.sim diagnosis`, in which `--seeds` is a count."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from restate_node.sim import __main__ as command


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
    last = options.first + options.seeds - 1
    return command.main(["diagnosis", "--seeds", f"{options.first}-{last}"])


if __name__ == "__main__":
    sys.exit(main())
