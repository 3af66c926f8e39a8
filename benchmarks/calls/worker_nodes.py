"""Nodes with a port for workers."""

from __future__ import annotations

from pathlib import Path

from benchmarks.append.cluster_files import HOST, write_configuration
from benchmarks.calls.local_nodes import LocalNodes
from benchmarks.common.processes import free_ports


class WorkerNodes(LocalNodes):
    """One node has all data. With `relays`, workers dial a second one, which leads no partition."""

    def __init__(
        self, directory: Path, partitions: int, *, relays: bool = False, tables: str = ""
    ) -> None:
        super().__init__(directory, 1 + relays, partitions)
        (port,) = free_ports(1)
        self.url = f"http://{HOST}:{port}"
        first, last = self.places[0], self.places[-1]
        write_configuration(directory, first, [first], 1, partitions, tables)
        tables += f"\n[workers]\nbind-port = {port}\n"
        file = write_configuration(directory, last, [first], 1, partitions, tables)
        if relays:
            text = file.read_text(encoding="utf-8")
            file.write_text(f'roles = ["http-ingress"]\n{text}', encoding="utf-8")
