"""`python -m benchmarks.large_cluster`: what a cluster in three zones costs as it grows.

Whole nodes run in the simulator. Counts and virtual times depend only on the seed. The time of a
decision is CPU time of this machine.

A partition is *led* when its leader's node also sequences its log. The runs do not rebalance logs
among the log servers. These costs grow:

    with the nodes        an idle node's probes of links, and the size of each gossip message
    with its followers    an idle node's polls of logs
    with the partitions   an admin's collection of states, the controller's decisions and its reads
                          of epochs, and the write of one changed chain, as all are one object

At the first start, the controller and the metadata leader handle several requests for each
partition. With only a few percent of a core these time out, and others consider that node dead.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Sequence
from typing import Final

from benchmarks.large_cluster.zoned_cluster import ZONES, Figures, NotSettled, Phase, run

KILOBYTE: Final = 1000
NODES_MIN: Final = ZONES + 2
"""One node is lost before its zone is, and the other two zones need a log server each."""


def _each_second(figures: Figures, total: float) -> float:
    return total / figures.nodes / figures.idle.seconds


def _writes(phase: Phase) -> str:
    return f"{phase.counts.writes:,}; {phase.counts.written_bytes / KILOBYTE**2:,.1f}"


def _recovery(phase: Phase) -> str:
    return f"{phase.led_after_s:.1f}; {phase.whole_after_s:.1f}"


def _decision_ms(*phases: Phase) -> str:
    longest_s = max(seconds for phase in phases for seconds in phase.counts.decisions)
    return f"{longest_s * 1000:.0f}"


ROWS: Final[dict[str, Callable[[Figures], str]]] = {
    "partitions": lambda f: f"{f.partitions:,}",
    "idle: messages that a node sends each second": lambda f: (
        f"{_each_second(f, f.idle.counts.messages.total()):,.0f}"
    ),
    "idle: kB that a node sends each second": lambda f: (
        f"{_each_second(f, f.idle.counts.sent_bytes.total()) / KILOBYTE:,.0f}"
    ),
    "idle: the same for the busiest node": lambda f: (
        f"{max(f.idle.counts.bytes_by_host.values()) / f.idle.seconds / KILOBYTE:,.0f}"
    ),
    "idle: callbacks of a node's loop each second": lambda f: (
        f"{_each_second(f, f.idle.callbacks):,.0f}"
    ),
    "idle: writes of metadata": lambda f: str(f.idle.counts.writes),
    "metadata, kB": lambda f: f"{f.metadata_bytes / KILOBYTE:,.0f}",
    "nodesets of a log server": lambda f: f"{min(f.nodesets.values())}–{max(f.nodesets.values())}",
    "one log changes: kB written to the metadata store": lambda f: (
        f"{f.one_change.counts.written_bytes / KILOBYTE:,.0f}"
    ),
    "one log changes: kB that each other node fetches": lambda f: (
        f"{f.one_change.counts.sent_bytes['GetMetadata'] / (f.nodes - 1) / KILOBYTE:,.1f}"
    ),
    "controller: longest decision when idle, ms": lambda f: _decision_ms(f.idle),
    "controller: longest decision of all, ms": lambda f: _decision_ms(
        f.start, f.node_lost, f.zone_lost
    ),
    "first start: s until all are led; until all have their replicas": lambda f: _recovery(f.start),
    "node lost: the same": lambda f: _recovery(f.node_lost),
    "zone lost: the same": lambda f: _recovery(f.zone_lost),
    "first start: writes of metadata; their MB": lambda f: _writes(f.start),
    "node lost: writes; MB": lambda f: _writes(f.node_lost),
    "zone lost: writes; MB": lambda f: _writes(f.zone_lost),
}


def table(sizes: Sequence[Figures]) -> str:
    """Markdown, with one column for each size."""
    rows = [["nodes", *(str(figures.nodes) for figures in sizes)]]
    rows += [[name, *map(cell, sizes)] for name, cell in ROWS.items()]
    head, *body = (f"| {' | '.join(row)} |" for row in rows)
    return "\n".join([head, "|---" * len(rows[0]) + "|", *body])


def main() -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_cluster", description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[5, 15, 50], help="(5 15 50)")
    parser.add_argument("--partitions-per-node", type=int, default=20, help="(20)")
    parser.add_argument("--seed", type=int, default=1, help="(1)")
    arguments = parser.parse_args()
    if min(arguments.nodes) < NODES_MIN or arguments.partitions_per_node < 1:
        parser.error(f"give at least {NODES_MIN} nodes, and one partition for each")
    sizes: list[Figures] = []
    try:
        for nodes in arguments.nodes:
            print(f"simulating {nodes} nodes", file=sys.stderr)
            sizes.append(run(nodes, nodes * arguments.partitions_per_node, arguments.seed))
    except NotSettled as error:
        print(f"large cluster benchmark: {error}", file=sys.stderr)
        return 1
    print(table(sizes))
    return 0
