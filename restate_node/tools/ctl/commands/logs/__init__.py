"""`restatectl logs`: the chains of the logs, and their records."""

from restate_node.tools.ctl.command import noun
from restate_node.tools.ctl.commands.logs import changes, inspection

app = noun(
    "The logs: chains of segments, where they end, and their records.",
    {"r": "reconfigure", "re": "reconfigure", "t": "trim"},
)
app.add_typer(inspection.app)
app.add_typer(changes.app)
