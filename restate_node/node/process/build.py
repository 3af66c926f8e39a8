"""Builds a node with real ports: RocksDB on a disk, object stores, and HTTP to services."""

from __future__ import annotations

import os
import random
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

from restate_node.node.config.resolution import NOTHING_INFERRED, InferredOptions
from restate_node.node.job_child import start_job_process
from restate_node.node.node import Node
from restate_node.node.ports import Ports
from restate_node.node.process.errors import StartError
from restate_node.node.process.setup import (
    open_tracer,
)
from restate_node.protocol.memory_quotas import MemoryQuotas
from restate_node.roles.admin.sql.query_process import QUERY_PROGRAM, QUERY_VARIABLES
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import ObjectStore, OpenObjects
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.host.cpu_limit import usable_cores
from restate_node.runtime.real.objects.store import open_objects, open_url
from restate_node.runtime.real.processes import RealCoprocess
from restate_node.runtime.real.rocksdb.options import StoreMemory
from restate_node.runtime.real.services.transport import open_services, request_signer
from restate_node.runtime.real.shared_numbers import RealSharedNumbers
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.request_identity import NullSigner
from restate_node.runtime.shared_numbers import LocalNumbers
from restate_node.runtime.telemetry import name_node
from restate_node.types.archives.snapshots import DirectoryDestination, parse_destination
from restate_node.types.nodes import Role
from restate_node.types.options.node import NodeOptions


def build_node(
    options: NodeOptions,
    data_plane: DataPlane,
    memory_bytes: int,
    inferred: InferredOptions = NOTHING_INFERRED,
    numbers_file: int | None = None,
    *,
    admits_group: bool = False,
) -> Node:
    """A node with real ports. Members share `numbers_file`. Raises StartError, CANNOT_BUILD."""
    directory = Path(options.base_dir) / str(options.node_name)
    shares = MemoryQuotas.of(memory_bytes, options.rocksdb_total_memory_size_bytes)
    disk = RealDisk(
        directory,
        StoreMemory(shares.block_cache, shares.write_buffers),
        direct_io=not options.log_server.rocksdb_disable_direct_io_for_flush_and_compactions,
        keeps_mode=admits_group,
    )
    seed = int.from_bytes(os.urandom(16), "big")
    rng = random.Random(seed)
    objects = _objects(options, random.Random(rng.getrandbits(64)))
    meters = Meters()
    # Workers call services, and admins discover them.
    calls_services = Role.WORKER in options.roles or Role.ADMIN in options.roles
    signer = request_signer(options, RealClock()) if options.signs_requests else NullSigner()
    services = open_services(options, signer, meters) if calls_services else None
    ports = Ports(
        clock=RealClock(),
        transport=data_plane,
        disk=disk,
        rng=rng,
        objects=objects,
        services=services,
        signer=signer,
        memory_bytes=memory_bytes,
        meters=meters,
        tracer=open_tracer(options),
        start_query_process=partial(RealCoprocess, QUERY_PROGRAM, QUERY_VARIABLES),
        start_job_process=partial(start_job_process, directory),
        open_backup=_backups(options, random.Random(rng.getrandbits(64))),
        cores=usable_cores(),
        loop_cpu_s=time.thread_time,
        numbers=LocalNumbers() if numbers_file is None else RealSharedNumbers(numbers_file),
    )
    node = Node(options, ports, str(directory), inferred)
    name_node(partial(name_in_log, node))
    if services is not None:
        node.live.follow(services.follow)
        services.borrow_from(node.memory)
    return node


def name_in_log(node: Node) -> str:
    """The node's id for log lines, or its name until it has joined and has an id."""
    return str(node.cache.me or node.options.node_name)


def _objects(options: NodeOptions, rng: random.Random) -> ObjectStore | None:
    try:
        opened = open_objects(options.worker.snapshots, rng)
    except ValueError as error:
        raise StartError(str(error)) from None
    return None if opened is None else opened[0]


def _backups(options: NodeOptions, rng: random.Random) -> OpenObjects:
    """Check the backup options at the start, and return the function that opens a backup.

    For a `file://` destination, only the last directory of the path is created. A missing parent
    may be a disk that is not mounted.
    """
    access = options.backup.or_access_of(options.worker.snapshots)
    try:
        open_objects(access, rng)
    except ValueError as error:
        raise StartError(str(error)) from None
    destination = access.destination and parse_destination(access.destination)
    if isinstance(destination, DirectoryDestination):
        with suppress(OSError):  # The first request reports it.
            Path(destination.directory).mkdir(mode=0o700)
    return partial(open_url, access, rng)
