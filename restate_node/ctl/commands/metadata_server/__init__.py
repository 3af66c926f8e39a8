"""`restatectl metadata-server`: the servers of the metadata store."""

from restate_node.ctl.command import noun
from restate_node.ctl.commands.metadata_server import recovery, voters
from restate_node.former_paths import former_names

app = noun("The servers of the metadata store.", {"servers": "list-servers", "ls": "list-servers"})
app.add_typer(voters.app)
app.add_typer(recovery.app)

__getattr__ = former_names(__name__)
