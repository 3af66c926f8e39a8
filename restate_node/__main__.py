"""`restate-node` and `python -m restate_node`: chooses a node, `dev` or `worker`."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from restate_node.runtime.fatal_signals import enable_faulthandler


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the program that the first argument names, and return its exit code."""
    enable_faulthandler()
    argv = list(sys.argv[1:] if arguments is None else arguments)
    if argv[:1] == ["worker"]:
        from restate_node.client.api import worker_cli

        return worker_cli.main(argv[1:])
    from restate_node.node import __main__ as node

    if argv[:1] == ["dev"] and node.why_no_node() is None:
        from restate_node.tools.dev import command

        return command.main(argv[1:])
    return node.main(argv)


if __name__ == "__main__":
    sys.exit(main())
