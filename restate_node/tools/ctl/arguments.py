"""Arguments and options that several commands share."""

from __future__ import annotations

from typing import Annotated

from typer import Argument, Option

from restate_node.tools.ctl.bounds import bounds
from restate_node.types.nodes import StorageState
from restate_node.types.partitions import PARTITIONS_MAX

LSN_MAX = (1 << 63) - 1
_IDS = "Ids such as 0, 1-4 or 0-3,7."
_NODES = "Ids or names of nodes, such as N1 or node-1,node-2."
_UNSAFE = "Dangerous: skip the safety checks. Records may be lost, and logs may stop."

Ranges = Annotated[list[str], Argument(metavar="RANGES", help=_IDS)]
RangesOrAll = Annotated[
    list[str] | None, Argument(metavar="[RANGES]", help=f"{_IDS} Default: all.")
]
OneLog = Annotated[int, Argument(metavar="LOG_ID", **bounds(0), help="The id of a log.")]
OnePartition = Annotated[
    int, Argument(metavar="PARTITION_ID", **bounds(0), help="A partition's id.")
]
Nodes = Annotated[list[str], Argument(metavar="NODES", help=_NODES)]
NodesOption = Annotated[list[str], Option("--nodes", "--node", metavar="NODES", help=_NODES)]
NewStorageState = Annotated[StorageState, Option(help="The state to set.")]
SkipChecks = Annotated[bool, Option("--force", help=_UNSAFE)]
DryRun = Annotated[bool, Option("--dry-run", help="Show what would happen, and change nothing.")]
FreezeReason = Annotated[str, Option(help="A note for other operators, which `show` prints.")]

Replication = Annotated[
    str | None,
    Option("--replication", "-r", metavar="R", help="Replication of logs and of partitions."),
]
LogReplication = Annotated[
    str | None, Option(metavar="R", help="Copies of each record, such as 2 or {zone: 2}.")
]
PartitionReplication = Annotated[str | None, Option(metavar="R", help="Replicas of a partition.")]
LogProvider = Annotated[str | None, Option(help="The kind of logs: replicated or local.")]
NodesetSize = Annotated[
    int | None,
    Option(**bounds(0, 128), help="Log servers per segment; 0: as replication requires."),
]
PartitionCount = Annotated[
    int | None,
    Option("--num-partitions", "-n", **bounds(1, PARTITIONS_MAX), help="Can be set only once."),
]

DraftVersion = Annotated[int, Option(**bounds(1, 2**32 - 1), help="The version in the draft.")]
Pretty = Annotated[bool, Option("--pretty", help="Indent the JSON.")]
