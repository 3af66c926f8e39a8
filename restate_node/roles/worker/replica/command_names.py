"""The names of a partition's commands in metrics and log events."""

from typing import Final, get_args

from restate_node.types.wal import Command

_PUBLISHED: Final = {
    "carry-over": "CarryOver",
    "drop-drafts": "DropDrafts",
    "note-comparison": "NoteComparison",
    "operate": "Operate",
    "operate-as": "OperateAs",
    "operate-in-batch": "OperateInBatch",
    "pass-event": "PassEvent",
    "patch-state-in-turn": "PatchStateInTurn",
    "piece": "KeepPiece",
    "strand": "Strand",
    "strand-as": "StrandAs",
}
"""The published name of each command, by its tag. A command keeps its name when its class is
renamed: dashboards depend on it."""

COMMAND_NAMES: Final[dict[type[Command], str]] = {
    kind: _PUBLISHED.get(str(kind.__struct_config__.tag)) or kind.__name__
    for kind in get_args(Command)
}
