"""Another name of `python -m restate_node.sim hosts`."""

import sys

from restate_node.sim import __main__ as command


def main(arguments: list[str] | None = None) -> int:
    """The command; returns the exit code."""
    return command.main(["hosts", *(sys.argv[1:] if arguments is None else arguments)])


if __name__ == "__main__":
    sys.exit(main())
