"""`restatectl invocations`: the calls of handlers."""

from restate_node.tools.ctl.command import noun
from restate_node.tools.ctl.commands.invocations import actions, export, listing

app = noun("Find calls of handlers, and act on one or on many.")
app.add_typer(listing.app)
app.add_typer(actions.app)
app.add_typer(export.app)
