"""Identity and health of this node: `restate.node_ctl_svc.NodeCtlSvc` and the `/health` page.

Every node serves it, with or without roles, before and after it has joined, so that operators'
tools can find the cluster. The tools ask all nodes for their identity, and read the metadata from
the node with the newest version. They skip a node whose status is not ALIVE. A version of 0 means
"unknown".

The service uses callables to read the parts of the node: it answers from the start of the process
on, and the parts are created later, one after the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import IntEnum
from typing import Any, Final

import msgspec
from google.protobuf.empty_pb2 import Empty

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.health.compaction import Compactable as Compactable
from restate_node.node.health.compaction import Compactor
from restate_node.node.start.join import default_configuration
from restate_node.protocol.log.nodesets import NODESET_SIZE_MAX
from restate_node.roles.admin.grpc.configuration_message import (
    configuration_message,
    read_choice,
    read_replication,
)
from restate_node.runtime.ports import Clock
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.log.chains import ProviderConfiguration, ProviderKind
from restate_node.types.messages.grpc_status import (
    GrpcError,
    StatusCode,
    as_status,
    invalid_argument,
)
from restate_node.types.nodes import MetadataServerState, Role
from restate_node.types.options.node import NodeOptions
from restate_node.types.partitions import PARTITIONS_MAX
from restate_node.wire.pb import common_pb2
from restate_node.wire.pb import node_ctl_svc_pb2 as messages

_KIND_DIRECTORY: Final[Mapping[int, tuple[str, ...]]] = {
    common_pb2.DK_PARTITION_STORE: ("db",),
    common_pb2.DK_LOG_SERVER: ("log-store",),
    common_pb2.DK_METADATA_SERVER: ("replicated-metadata-server",),
}
"""Where the databases of a kind are, below the data directory."""
_BOTTOMMOST_SUPPORTED: Final = (
    messages.BLC_UNSPECIFIED,
    messages.BLC_IF_HAVE_COMPACTION_FILTER,
)
NANOS_PER_S: Final = 1_000_000_000
_AGE_UNITS: Final = (
    ("day", 86_400 * NANOS_PER_S),
    ("h", 3_600 * NANOS_PER_S),
    ("m", 60 * NANOS_PER_S),
    ("s", NANOS_PER_S),
    ("ms", 1_000_000),
    ("µs", 1_000),
    ("ns", 1),
)


class NodeStatus(IntEnum):
    """Numbers of `common.NodeStatus`."""

    ALIVE = 1
    STARTING_UP = 2
    SHUTTING_DOWN = 3


class RoleStatus(IntEnum):
    """Numbers of `common.AdminStatus` and `common.WorkerStatus`."""

    UNKNOWN = 0
    """The node does not have the role."""
    READY = 1
    STARTING_UP = 2


class LogServerStatus(IntEnum):
    """Numbers of `common.LogServerStatus`."""

    UNKNOWN = 0
    READY = 1
    STARTING_UP = 2
    FAILSAFE = 3
    STOPPING = 4


class MetadataServerStatus(IntEnum):
    """Numbers of `common.MetadataServerStatus`."""

    UNKNOWN = 0
    STARTING_UP = 1
    AWAITING_PROVISIONING = 2
    MEMBER = 3
    STANDBY = 4


class AddressKind(IntEnum):
    """Numbers of `node_ctl_svc.AddressKind`."""

    TCP = 1
    HTTP = 2
    UNIX = 3


class NamedAddress(msgspec.Struct, frozen=True):
    """Where one server of the node listens, or is reached by others.

    Names are `http-ingress-server`, `admin-api-server` and `message-fabric-server`.
    """

    name: str
    address: str
    kind: AddressKind


class Statuses(msgspec.Struct, frozen=True):
    """The status of the node and its roles; UNKNOWN for a missing role."""

    node: NodeStatus
    admin: RoleStatus
    worker: RoleStatus
    log_server: LogServerStatus
    metadata_server: MetadataServerStatus
    disk_is_full: bool = False


class Addresses(msgspec.Struct, frozen=True):
    """The addresses of the node's servers."""

    bound: Sequence[NamedAddress]
    advertised: Callable[[], Sequence[NamedAddress]]


Provision = Callable[[ClusterConfiguration], Awaitable[bool]]
"""Provisions the cluster. Returns False if it exists already. Raises MetadataError."""


class NodeCtl:
    """Implements `NodeCtlSvc`, with one method for each call. Errors are GrpcErrors."""

    def __init__(
        self,
        options: NodeOptions,
        metadata: MetadataCache,
        clock: Clock,
        started_at: float,
        statuses: Callable[[], Statuses],
        addresses: Addresses,
        provision: Provision,
        compactor: Compactor | None = None,
    ) -> None:
        """Create the service. `started_at` is the node's start, in monotonic time of `clock`."""
        self._options = options
        self._metadata = metadata
        self._clock = clock
        self._started_at = started_at
        self._statuses = statuses
        self._addresses = addresses
        self._provision = provision
        self._previewed: ClusterConfiguration | None = None
        self.compactor = compactor or Compactor(dict)
        self._compacting = asyncio.Lock()

    # ------------------------------------------------------------ identity

    async def get_ident(self, request: Empty) -> messages.IdentResponse:
        me, statuses = self._metadata.me, self._statuses()
        versions = self._metadata.versions()
        return messages.IdentResponse(
            status=statuses.node.name,
            node_id=None if me is None else common_pb2.NodeId(id=me.id, generation=me.generation),
            cluster_name=self._metadata.cluster_name,
            roles=self._roles(),
            age_s=int(self._age_s()),
            admin_status=f"AS_{statuses.admin.name}",
            worker_status=f"WS_{statuses.worker.name}",
            log_server_status=f"LS_{statuses.log_server.name}",
            metadata_server_status=f"MS_{statuses.metadata_server.name}",
            nodes_config_version=versions.nodes_configuration,
            logs_version=versions.logs,
            schema_version=versions.schema,
            partition_table_version=versions.partition_table,
            bound_addresses=[_address_message(a) for a in self._addresses.bound],
            advertised_addresses=[_address_message(a) for a in self._addresses.advertised()],
        )

    def health_json(self) -> bytes:
        """The identity of the node as the body of `/health`."""
        me, statuses = self._metadata.me, self._statuses()
        versions = self._metadata.versions()
        return msgspec.json.encode(
            {
                "status": _camel_case(statuses.node),
                "node_id": None if me is None else str(me),
                "cluster_name": self._metadata.cluster_name,
                "roles": self._roles(),
                "age": age_text(self._age_s()),
                "admin_status": _camel_case(statuses.admin),
                "worker_status": _camel_case(statuses.worker),
                "log_server_status": _camel_case(statuses.log_server),
                "metadata_server_status": _camel_case(statuses.metadata_server),
                "nodes_config_version": versions.nodes_configuration,
                "logs_version": versions.logs,
                "schema_version": versions.schema,
                "partition_table_version": versions.partition_table,
                "bound_addresses": [_address_json(a) for a in self._addresses.bound],
                "advertised_addresses": [_address_json(a) for a in self._addresses.advertised()],
                "disk_is_full": statuses.disk_is_full,
            }
        )

    async def get_metadata(
        self, request: messages.GetMetadataRequest
    ) -> messages.GetMetadataResponse:
        try:
            kind = MetadataKind(request.kind)
        except ValueError:
            raise invalid_argument("unknown metadata kind") from None
        return messages.GetMetadataResponse(encoded=self._metadata.blob(kind))

    async def cluster_health(self, request: Empty) -> messages.ClusterHealthResponse:
        """The voters of the metadata cluster, as the nodes configuration lists them."""
        nodes = self._metadata.nodes.value
        if not nodes.version:
            text = "the cluster does not seem to be provisioned yet"
            raise GrpcError(StatusCode.UNAVAILABLE, text)
        voters = [
            common_pb2.NodeId(id=node.id)
            for node in nodes.with_role(Role.METADATA_SERVER)
            if node.metadata_server_state is MetadataServerState.MEMBER
        ]
        return messages.ClusterHealthResponse(
            cluster_name=nodes.cluster_name,
            metadata_cluster_health=messages.EmbeddedMetadataClusterHealth(members=voters),
        )

    # ------------------------------------------------------------ provisioning

    async def provision_cluster(
        self, request: messages.ProvisionClusterRequest
    ) -> messages.ProvisionClusterResponse:
        """Provision the cluster.

        A dry run only returns the configuration, even if a cluster exists.
        """
        wanted = self._wanted(request)
        if request.dry_run:
            self._previewed = wanted
        else:  # Tools send back each value of their dry run, also those that nobody has chosen.
            previewed = self._previewed
            await self._found(previewed if previewed and previewed == wanted else wanted)
        return messages.ProvisionClusterResponse(
            dry_run=request.dry_run,
            cluster_configuration=configuration_message(wanted),
            enabled_features=[messages.CONTROLLED_IDEMPOTENT_SHARDING],
        )

    # ------------------------------------------------------------ compaction

    async def trigger_compaction(
        self, request: messages.TriggerCompactionRequest
    ) -> messages.TriggerCompactionResponse:
        """Compact the chosen databases, and return when their deleted rows take no more space.

        Cancellation-safe: a running compaction continues to its end.
        """
        if request.options.bottommost_level_compaction not in _BOTTOMMOST_SUPPORTED:
            raise invalid_argument(
                "bottommost levels are compacted as RocksDB chooses: leave that out"
            )
        if request.options.recalculate_level:
            raise invalid_argument("levels are not recalculated: leave that out")
        if self._compacting.locked():
            text = "a compaction is under way on this node; try again when it has ended"
            raise GrpcError(StatusCode.RESOURCE_EXHAUSTED, text)
        wanted = {kind for number in request.databases for kind in _KIND_DIRECTORY.get(number, ())}
        async with self._compacting:
            families = {
                name: database.column_families
                for name, database in self.compactor.databases().items()
                if not request.databases or name.partition("/")[0] in wanted
            }
            failures = await self.compactor.compact(families.__contains__)
        result = messages.DatabaseCompactionResult
        results = [
            result(db_name=name, success=True, column_families_compacted=families[name])
            if failure is None
            else result(db_name=name, success=False, error=str(failure))
            for name, failure in failures.items()
        ]
        return messages.TriggerCompactionResponse(results=results)

    # ------------------------------------------------------------ founding

    async def _found(self, wanted: ClusterConfiguration) -> None:
        what = "the cluster was not provisioned"
        with as_status(StatusCode.UNAVAILABLE, MetadataError, what=what):
            newly_founded = await self._provision(wanted)
        if not newly_founded:
            text = "The cluster has already been provisioned"
            raise GrpcError(StatusCode.ALREADY_EXISTS, text)

    def _wanted(self, request: messages.ProvisionClusterRequest) -> ClusterConfiguration:
        """The requested configuration, with this node's defaults. Raises INVALID_ARGUMENT."""
        if request.disabled_features:
            raise invalid_argument(
                "controlled-idempotent-sharding cannot be disabled: partition keys depend on it"
            )
        default = default_configuration(self._options)
        count = default.partition_count
        if request.HasField("num_partitions"):
            count = request.num_partitions
        if not 1 <= count <= PARTITIONS_MAX:
            raise invalid_argument(f"{count} partitions asked for; use 1 to {PARTITIONS_MAX}")
        replication = default.partition_replication
        if request.HasField("partition_replication"):
            replication = read_replication(request.partition_replication)
        provider = _wanted_provider(request, default.provider)
        is_chosen = request.HasField("partition_replication") or request.HasField("log_replication")
        is_default = default.has_default_replication and not is_chosen
        return ClusterConfiguration(count, replication, provider, is_default)

    # ------------------------------------------------------------ inside

    def _roles(self) -> list[str]:
        return [role.value for role in Role if role in self._options.roles]

    def _age_s(self) -> float:
        return max(0.0, self._clock.monotonic() - self._started_at)


def age_text(seconds: float) -> str:
    """`20m 40s 63ms 425µs 559ns`: all units that are not zero, largest first."""
    rest = int(seconds * NANOS_PER_S)
    parts: list[str] = []
    for unit, nanos in _AGE_UNITS:
        count, rest = divmod(rest, nanos)
        if count:
            parts.append(f"{count}{unit}s" if unit == "day" and count > 1 else f"{count}{unit}")
    return " ".join(parts) or "0s"


def _wanted_provider(
    request: messages.ProvisionClusterRequest, default: ProviderConfiguration
) -> ProviderConfiguration:
    kind, replication, size = default.kind, default.replication, default.target_nodeset_size
    if request.HasField("log_provider"):
        kind = read_choice(ProviderKind, "log provider", request.log_provider)
    if kind is ProviderKind.LOCAL:
        raise invalid_argument(
            "log provider 'local' cannot be used for new clusters: use 'replicated'"
        )
    if request.HasField("log_replication"):
        replication = read_replication(request.log_replication)
    if request.HasField("target_nodeset_size"):
        size = request.target_nodeset_size
    if size > NODESET_SIZE_MAX:
        raise invalid_argument(f"a nodeset of {size} was asked for; use at most {NODESET_SIZE_MAX}")
    return ProviderConfiguration(kind, replication, size)


def _camel_case(status: IntEnum) -> str:
    return "".join(word.capitalize() for word in status.name.split("_"))


def _address_message(address: NamedAddress) -> messages.NetAddress:
    return messages.NetAddress(name=address.name, address=address.address, kind=address.kind.name)


def _address_json(address: NamedAddress) -> dict[str, Any]:
    return {"name": address.name, "address": address.address, "kind": address.kind.name.lower()}
