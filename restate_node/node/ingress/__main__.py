"""The entry of an ingress process. Only the main process of a node runs it."""

import gc
import signal
import sys

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the main process
    gc.disable()  # as in `node.__main__`
    from restate_node.node.ingress.program import main

    sys.exit(main())
