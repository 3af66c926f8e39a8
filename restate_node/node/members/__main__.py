"""The entry of a further member. Only the first member of a host runs it."""

import signal
import sys

from restate_node.node.interpreter.imports import prepare_imports
from restate_node.runtime.fatal_signals import enable_faulthandler

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the first member
    enable_faulthandler()
    prepare_imports()
    from restate_node.node.members.child_process import main

    sys.exit(main())
