"""`restatectl metadata-server`: the servers of the metadata store."""

from restate_node.tools.ctl.command import noun
from restate_node.tools.ctl.commands.metadata_server import recovery, voters

app = noun("The servers of the metadata store.", {"servers": "list-servers", "ls": "list-servers"})
app.add_typer(voters.app)
app.add_typer(recovery.app)
