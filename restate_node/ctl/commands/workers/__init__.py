"""`restatectl workers`: the processes that dial in and run handlers."""

from restate_node.ctl.command import noun

app = noun("The workers that dial in, and their versions.")
