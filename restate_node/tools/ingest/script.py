"""The console script `restate-ingest`. It checks the installation before it imports the program."""

from __future__ import annotations

import sys

from restate_node.installation import Extra


def main() -> int:
    """Run `restate-ingest`, and return the exit code."""
    if (reason := Extra.NODE.why_missing("this program")) is not None:
        print(f"restate-ingest: {reason}", file=sys.stderr)
        return 1
    from restate_node.tools.ingest import __main__ as program

    return program.main()
