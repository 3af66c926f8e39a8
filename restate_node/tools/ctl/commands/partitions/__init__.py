"""`restatectl partitions`: which node runs which partition, and whether its replicas agree."""

from restate_node.tools.ctl.command import noun
from restate_node.tools.ctl.commands.partitions import integrity, leadership, listing, placement

app = noun("Partition processors: leaders, followers, and their progress.", {"status": "list"})
app.add_typer(listing.app)
app.add_typer(integrity.app)
app.add_typer(leadership.app, name="leadership", help="Pin and freeze leaders.")
app.add_typer(placement.app, name="placement", help="Set and freeze replica sets.")
