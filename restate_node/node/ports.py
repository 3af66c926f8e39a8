"""The environment of a node: real in a process, simulated in the simulator."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from restate_node.roles.worker.store_jobs import processes_for
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock, Disk, ObjectStore, OpenObjects, Transport
from restate_node.runtime.processes import Coprocess
from restate_node.runtime.request_identity import NullSigner, RequestSigner
from restate_node.runtime.services import ServiceTransport
from restate_node.runtime.shared_numbers import LocalNumbers, SharedNumbers
from restate_node.runtime.tracing import Tracer


@dataclass(frozen=True, slots=True)
class Ports:
    """A node's access to its machine: clock, network, disk and services.

    Its random numbers come from `rng`.
    """

    clock: Clock
    transport: Transport
    disk: Disk
    rng: Random
    objects: ObjectStore | None = None
    """Where snapshots go; None when no destination is configured."""
    services: ServiceTransport | None = None
    """How services are called; None: this node calls none."""

    signer: RequestSigner = field(default_factory=NullSigner)
    """Signs the requests to workers. `services` signs its own."""
    memory_bytes: int = 4 * 1024**3
    """Free memory at the start, divided by `protocol.memory_quotas`."""
    meters: Meters = field(default_factory=Meters)
    tracer: Tracer | None = None
    """The exporter of traces. None when no endpoint is configured."""
    start_query_process: Callable[[], Coprocess] | None = None
    """Starts the process of the SQL engine. None if this machine cannot run it."""
    start_job_process: Callable[[], Coprocess] | None = None
    """Starts a process for jobs on closed stores. None if no other process can read this disk."""
    open_backup: OpenObjects | None = None
    """Opens the object store of a backup. None if this machine reaches no backups."""
    cores: int = 1
    """The number of cores that the node may use."""
    loop_cpu_s: Callable[[], float] = lambda: 0.0
    """The CPU time of the event loop's thread. In a simulation, work takes none."""
    secret_bytes: Callable[[int], bytes] = os.urandom
    """Returns random bytes for secrets. Bytes from `rng` could be predicted from the ids that it
    has made."""
    numbers: SharedNumbers = field(default_factory=LocalNumbers)
    """Counters in memory that this node shares with the other members of its host."""

    @property
    def replays_max(self) -> int:
        """How many partitions of a backup the node replays at a time."""
        return processes_for(self.cores, self.memory_bytes)

    def stream(self) -> Random:
        """Create an independent random generator for one component."""
        return Random(self.rng.getrandbits(64))
