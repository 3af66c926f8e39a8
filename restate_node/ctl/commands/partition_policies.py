"""`restatectl partitions` with all its commands, among them `leadership` and `placement`."""

from __future__ import annotations

from restate_node.ctl.commands import partition_integrity, partition_leadership, partition_placement
from restate_node.ctl.commands.partitions import app

__all__ = ["app", "partition_integrity"]

app.add_typer(partition_leadership.app, name="leadership", help="Pin and freeze leaders.")
app.add_typer(partition_placement.app, name="placement", help="Set and freeze replica sets.")
