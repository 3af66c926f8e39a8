"""`restatectl logs`: the chains of the logs, and their records."""

from restate_node.ctl.command import noun
from restate_node.ctl.commands.logs import changes, reading
from restate_node.former_paths import former_names

app = noun(
    "The logs: chains of segments, where they end, and their records.",
    {"r": "reconfigure", "re": "reconfigure", "t": "trim"},
)
app.add_typer(reading.app)
app.add_typer(changes.app)

__getattr__ = former_names(__name__)
