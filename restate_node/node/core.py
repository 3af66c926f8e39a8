"""What a node has before it joins a cluster: its ports, the fabric, and the way to the metadata.

`node.start.order` builds everything else on it, and `node.node` runs it.
"""

from __future__ import annotations

from contextlib import AsyncExitStack

from restate_node.cluster.formation import ClusterFormation, StartingNode
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import MetadataClient, MetadataRejected
from restate_node.cluster.metadata.sync import MetadataSync
from restate_node.cluster.store_generations import StoreGenerations
from restate_node.fabric.fabric import Fabric
from restate_node.node.config.resolution import NOTHING_INFERRED, InferredOptions
from restate_node.node.health.disk_space_monitor import DiskSpaceMonitor
from restate_node.node.identity.advertised_addresses import AdvertisedAddresses
from restate_node.node.identity.marker import read_marker
from restate_node.node.identity.reachability import ReachabilityChecker
from restate_node.node.ports import Ports
from restate_node.node.reloading.live_settings import LiveSettings
from restate_node.node.start import join
from restate_node.protocol.cluster_format import CachedClusterFormat
from restate_node.protocol.log.record_limit import RecordLimit
from restate_node.protocol.memory_quotas import MemoryQuotas
from restate_node.protocol.readiness import NOT_STARTED
from restate_node.roles.admin.sql.engine import QueryResources
from restate_node.roles.admin.sql.query_process import QueryProcesses
from restate_node.roles.admin.sql.rate_limit import QueryRateLimit
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.task_center import TaskCenter
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.cluster.cluster_secret import secret_of
from restate_node.types.messages.metadata import MetadataServerPhase
from restate_node.types.nodes import Role
from restate_node.types.options.node import NodeOptions
from restate_node.worker_pool.pool import WorkerPool


class BaseNode:
    """The parts that exist from the first moment of a process to its last."""

    def __init__(
        self,
        options: NodeOptions,
        ports: Ports,
        directory: str,
        inferred: InferredOptions = NOTHING_INFERRED,
    ) -> None:
        """Lock the data directory, and check that it belongs to this node. Raises StoreError,
        MarkerError. `directory` is its name in error messages.
        """
        self.options = options
        """Those of the start. `live` has the options that may change."""
        self.live = LiveSettings(options, ports.clock, ports.meters)
        self.inferred = inferred
        self.address = AdvertisedAddresses(options, inferred.automatic_addresses)
        self.ports = ports
        self.tasks = TaskCenter()
        self.ready = Watch(False)
        """Its roles run."""
        self.host_not_ready: Watch[str | None] = Watch(NOT_STARTED)
        """What probes get until `node.health.readiness_monitor` finds all members of the host ready."""
        self.started_at = ports.clock.monotonic()
        ports.disk.lock()
        name = str(options.node_name)
        marker = read_marker(ports.disk, options.cluster_name, name, directory)
        self.generations = StoreGenerations(ports.disk)
        self.disk_watch = DiskSpaceMonitor(ports.disk, ports.clock)
        self.cache = MetadataCache(options.cluster_name)
        if marker is not None and marker.cluster_fingerprint:
            self.cache.bind_fingerprint(marker.cluster_fingerprint)
        self.has_joined_before = marker is not None and marker.is_provisioned
        self.shares = MemoryQuotas.of(ports.memory_bytes)
        self.memory = MemoryBudget(self.shares.payloads)
        self.queries = self._build_queries()
        self.cluster_format = CachedClusterFormat(lambda: self.cache.nodes.value)
        self.record_limit = RecordLimit(
            options.bifrost.record_size_limit_bytes, self.cluster_format
        )
        self.fabric = self._build_fabric()
        self.client = MetadataClient(
            self.fabric,
            self.cache,
            options.metadata_client.addresses,
            options.metadata_client,
            ports.clock,
            ports.stream(),
            ports.rng.getrandbits(63),
        )
        self.sync = MetadataSync(
            self.cache,
            self.fabric,
            self._read_blob,
            options.metadata_update_interval_ms / 1000,
            options.metadata_fetch_from_peer_timeout_ms / 1000,
            self.client.get_version,
        )
        self.workers = self._build_workers()
        """How this node reaches all services: those of connected workers, and those of the port."""
        self.metadata_server = self._build_metadata_server()
        self.forming = self._build_forming()
        self.reachability = ReachabilityChecker(
            options, self.address, self.fabric, self.cache, self.client, self.forming
        )
        self.leaving = AsyncExitStack()
        """Tells other nodes to take over. Runs before the tasks stop, the newest part first."""
        self.closing = AsyncExitStack()
        """Closes stores and ports. Runs after the tasks have stopped, the newest part first."""
        self._plan_stop()

    def _build_queries(self) -> QueryResources:
        start, shares = self.ports.start_query_process, self.shares
        pool = QueryProcesses(start) if start else None
        rate = self.options.admin.query_engine.rate_limiting.limit
        limit = rate and QueryRateLimit(rate, self.ports.clock)
        return QueryResources(self.tasks, pool, shares.query, shares.queries_max, limit)

    def _build_workers(self) -> WorkerPool:
        return WorkerPool(self.ports.services, self.cache.schema, self.tasks, self._may_overflow)

    def _may_overflow(self) -> bool:
        return self.live.options.workers.overflow

    def has_role(self, role: Role) -> bool:
        return role in self.options.roles

    @property
    def uptime_s(self) -> int:
        return int(self.ports.clock.monotonic() - self.started_at)

    async def provision(self, wanted: ClusterConfiguration) -> bool:
        """Create the cluster for an operator. Returns False if it exists already. Raises
        MetadataError.
        """
        if self.metadata_server is None:
            text = (
                "this node has no metadata-server role: run `restatectl provision` at one that has"
            )
            raise MetadataRejected(text)
        return await self.forming.found(wanted)

    def belongs_to_cluster(self) -> bool | None:
        """Whether this node or its data belongs to a cluster. None until the data is read."""
        if self.has_joined_before or self.cache.me is not None:
            return True
        if self.metadata_server is None:
            return False
        phase = self.metadata_server.phase
        if phase is MetadataServerPhase.STARTING_UP:
            return None
        return phase is not MetadataServerPhase.AWAITING_PROVISIONING

    def _build_fabric(self) -> Fabric:
        ports = self.ports
        networking = self.options.networking
        secret = secret_of(self.options)
        opening_s = max(networking.connect_timeout_ms, networking.handshake_timeout_ms) / 1000
        fabric = Fabric(ports.transport, self.cache, self.tasks, ports.stream(), secret, opening_s)
        self.cache.address_listeners.append(fabric.readdress)
        return fabric

    def _build_metadata_server(self) -> MetadataServer | None:
        if not self.has_role(Role.METADATA_SERVER):
            return None
        return MetadataServer(
            str(self.options.node_name),
            self.address.pinned,
            self.ports.disk,
            self.fabric,
            self.cache,
            self.options.metadata_server,
            self.ports.clock,
            self.ports.stream(),
            self.tasks,
            knows_cluster=self.has_joined_before,
            generations=self.generations,
            meters=self.ports.meters,
        )

    def _build_forming(self) -> ClusterFormation:
        name = self.options.node_name
        configured = self.options.metadata_client.addresses
        is_admin = Role.ADMIN in self.options.roles
        starter = StartingNode(
            name,
            self.address.pinned,
            configured,
            join.goal(self.options),
            self.belongs_to_cluster,
            defers=not is_admin and self.inferred.provisions_by_default,
            awaits_operator=is_admin and not self.options.auto_provision,
        )
        return ClusterFormation(
            starter, self.fabric, self.cache, self.ports.clock, self.ports.stream()
        )

    def _plan_stop(self) -> None:
        for port in (self.ports.tracer, self.ports.objects, self.workers):
            if port is not None:
                self.closing.push_async_callback(port.close)
        self.closing.callback(self.fabric.close, "the node stops")
        if self.metadata_server is not None:
            self.leaving.push_async_callback(self.metadata_server.hand_over)
            self.closing.push_async_callback(self.metadata_server.close)

    async def _read_blob(self, key: str) -> bytes | None:
        value = await self.client.get(key)
        return value.data if value is not None else None
