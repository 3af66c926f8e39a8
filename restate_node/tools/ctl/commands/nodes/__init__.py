"""`restatectl nodes`: the nodes of the cluster."""

from restate_node.tools.ctl.command import noun
from restate_node.tools.ctl.commands.nodes import configuration, retirement

app = noun("The nodes of the cluster.", {"r": "remove", "re": "remove"})
app.add_typer(configuration.app)
app.add_typer(retirement.app)
