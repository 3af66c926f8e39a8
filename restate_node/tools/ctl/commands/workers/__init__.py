"""`restatectl workers`: the processes that dial in and run handlers."""

from restate_node.tools.ctl.command import noun
from restate_node.tools.ctl.commands.workers import key, versions

app = noun("The workers that dial in, and their versions.", {"u": "use"}, default="list")
app.add_typer(versions.app)
app.add_typer(key.app)
