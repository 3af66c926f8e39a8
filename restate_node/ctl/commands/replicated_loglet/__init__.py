"""`restatectl replicated-loglet`: log servers, and single loglets on them."""

from restate_node.ctl.command import noun
from restate_node.ctl.commands.replicated_loglet import repair, servers
from restate_node.former_paths import former_names

app = noun(
    "Low level: log servers, and single loglets on them.",
    {"servers": "list-servers", "nodes": "list-servers", "ls": "list-servers"},
)
app.add_typer(servers.app)
app.add_typer(repair.app)

__getattr__ = former_names(__name__)
