"""`restatectl replicated-loglet`: log servers, and single loglets on them."""

from restate_node.tools.ctl.command import noun
from restate_node.tools.ctl.commands.replicated_loglet import repair, servers

app = noun(
    "Low level: log servers, and single loglets on them.",
    {"servers": "list-servers", "nodes": "list-servers", "ls": "list-servers"},
)
app.add_typer(servers.app)
app.add_typer(repair.app)
