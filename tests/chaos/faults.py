"""Causes one fault, and ends it as the manual says. Replication 2 tolerates each of them.

Clients must get answers while a fault lasts, unless it is one of the shortest.
"""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Final

from tests.chaos.cluster import Cluster, Node
from tests.chaos.plan import LASTS_S, Fault, Kind
from tests.process.disk_brake import HANGS_MS, brake

SLOW_DISK_MS: Final = 700
LOST_DATA: Final = "it has detected that it has lost its data"
DAMAGED_LOG: Final = "move the directory log-store away"


def inflict(fault: Fault, cluster: Cluster) -> None:
    """Returns when the operator has nothing more to do. Raises ChaosFailed."""
    victim, other = cluster.joined[fault.victim], cluster.joined[fault.other]
    match fault.kind:
        case Kind.PAUSE:
            victim.running.send_signal(signal.SIGSTOP)
            _endure(fault, cluster)
            victim.running.send_signal(signal.SIGCONT)
        case Kind.HUNG_DISK | Kind.SLOW_DISK:
            brake(victim, HANGS_MS if fault.kind is Kind.HUNG_DISK else SLOW_DISK_MS)
            if fault.lasts_s > min(LASTS_S):
                cluster.wait_until_left(victim)
            _endure(fault, cluster)
            brake(victim, 0)
        case Kind.CUT_LINK | Kind.CUT_OFF:
            others = [node for node in cluster.joined if node is not victim]
            cluster.cut(victim, [other] if fault.kind is Kind.CUT_LINK else others)
            _endure(fault, cluster)
            cluster.cut(victim, [])
        case Kind.GROW_AND_RETIRE:
            cluster.start(cluster.add_node())
            cluster.wait_until_redundant()
            cluster.retire(victim)
        case _:
            cluster.kill(victim)
            _endure(fault, cluster)
            _after_kill(fault, cluster, victim)


def _endure(fault: Fault, cluster: Cluster) -> None:
    end = time.monotonic() + fault.lasts_s
    cluster.wait("the fault is over", lambda: "it lasts" if time.monotonic() < end else None)
    if fault.lasts_s > min(LASTS_S):
        cluster.wait_for_answers()


def _after_kill(fault: Fault, cluster: Cluster, victim: Node) -> None:
    rng = Random(fault.seed)
    match fault.kind:
        case Kind.DAMAGE_PARTITIONS:
            for store in sorted(victim.home.glob("db/*/")):
                rng.choice(DAMAGES)(store)
            cluster.start(victim)
            # Damage that no read has met yet would add to the next fault.
            cluster.wait_until_redundant()
            cluster.wait_until_equal()
        case Kind.WIPE_PARTITIONS:
            shutil.rmtree(victim.home / "db")
            cluster.start(victim)
        case Kind.DAMAGE_LOG:
            _garble_current(victim.home / "log-store")
            cluster.start_in_vain(victim, DAMAGED_LOG)
            shutil.rmtree(victim.home / "log-store")
            _repair(cluster, victim)
        case Kind.WIPE_NODE:
            shutil.rmtree(victim.home)
            _repair(cluster, victim)
        case Kind.REPLACE_DEAD:
            cluster.start(successor := cluster.add_node())
            cluster.wait_until_up(successor)
            cluster.retire(victim)
        case _:
            cluster.start(victim)


def _repair(cluster: Cluster, victim: Node) -> None:
    """The next start is without the option again."""
    cluster.start(victim, "log-server.repair-after-data-loss = true")
    cluster.wait_until_up(victim)
    cluster.command("replicated-loglet", "repair", "--node", cluster.id_of(victim))


# ---------------------------------------------------------------- damage to a store of RocksDB


def _garble_current(store: Path) -> None:
    (store / "CURRENT").write_bytes(b"\xff" * 16)


def _cut_manifest(store: Path) -> None:
    for file in store.glob("MANIFEST-*"):
        file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])


def _delete_table(store: Path) -> None:
    for file in sorted(store.glob("*.sst"))[:1]:
        file.unlink()


def _flip_bytes(store: Path) -> None:
    """The store still opens, because the end of each table stays sound."""
    for file in (*store.glob("*.sst"), *store.glob("*.blob")):
        content = bytearray(file.read_bytes())
        for position in range(100, len(content) // 2, 4096):
            content[position] ^= 0xFF
        file.write_bytes(content)


DAMAGES: Final[tuple[Callable[[Path], None], ...]] = (
    _garble_current,
    _cut_manifest,
    _delete_table,
    _flip_bytes,
)
