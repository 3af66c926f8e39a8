"""The servers of a node: gRPC methods and pages on the fabric port, the admin API, the ingress.

The handlers are plain classes of the roles. This module only assigns them to paths, and to the
methods in the table that `protos/generate.py` writes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, TypeVar
from urllib.parse import urlsplit

from restate_node import RESTATE_VERSION, __version__
from restate_node.cluster.rule_store import RuleStore
from restate_node.node.metrics import registry_of
from restate_node.node.node import Node
from restate_node.node.node_ctl import Addresses, AddressKind, NamedAddress, NodeCtl
from restate_node.node.schedules import schedule_control
from restate_node.node.statuses import statuses_of
from restate_node.roles.admin.cluster_ctrl import ClusterCtrl
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.invocation_reasons import explain_invocation
from restate_node.roles.admin.operator_service import OperatorHandlers, OperatorSources
from restate_node.roles.admin.page.activity import Activity
from restate_node.roles.admin.page.application import PageApplication, PageSources
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.repair_service import RepairService
from restate_node.roles.admin.rest.application import AdminApplication, AdminSources
from restate_node.roles.admin.rest.cluster import About
from restate_node.roles.admin.rest.web_pages import PageRule
from restate_node.roles.admin.schedule_service import ScheduleService
from restate_node.roles.admin.sql.endpoint import query_endpoint
from restate_node.roles.admin.sql.engine import QueryEngine
from restate_node.roles.admin.sql.engines import user_engine
from restate_node.roles.admin.state_patch import StatePatcher
from restate_node.roles.http_ingress.application import Ingress
from restate_node.roles.http_ingress.ingestion import IngestionContext, IngestionService
from restate_node.roles.http_ingress.request_spans import RequestSpans
from restate_node.roles.http_ingress.submission import InvocationClient
from restate_node.roles.log_server.control_plane import LogServerSvc
from restate_node.roles.metadata_server.control_plane import (
    MetadataProxyHandlers,
    MetadataServerHandlers,
)
from restate_node.roles.metadata_server.recovery_handlers import RecoveryHandlers
from restate_node.roles.worker.control_plane import SnapshotsSvc
from restate_node.runtime.ports import Disk
from restate_node.runtime.real.asgi import AsgiApplication
from restate_node.runtime.real.control_plane.handlers import (
    TIMEOUT_MS_DEFAULT,
    AnyHandler,
    Page,
    PageHandler,
    StreamHandler,
    UnaryHandler,
)
from restate_node.runtime.real.control_plane.metrics import metrics_page
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.loop import LoopWatchdog
from restate_node.runtime.real.rocksdb import RocksStore
from restate_node.types.decision_events import DecisionEvent
from restate_node.types.grpc_methods import Request, Response, UnaryMethod
from restate_node.types.grpc_status import GrpcError, StatusCode
from restate_node.types.ids import GenerationalNodeId, LogId, PartitionId
from restate_node.types.nodes import Role
from restate_node.types.options import NodeOptions
from restate_node.wire.pb.cluster_ctrl_pb2 import QueryRequest, QueryResponse
from restate_node.wire.pb.methods import (
    ClusterCtrlSvc,
    MetadataProxySvc,
    MetadataServerSvc,
    NodeCtlSvc,
    OperatorSvc,
    SchedulesSvc,
)
from restate_node.wire.pb.methods import LogServerSvc as LogServerMethods
from restate_node.wire.pb.operator_pb2 import VerifySnapshotRequest, VerifySnapshotResponse

Handlers = TypeVar("Handlers")

COMPACTION_TIMEOUT_MS: Final = 30 * 60 * 1000
QUERY_TIMEOUT_MS: Final = 90_000
"""Longer than the limit of a query, so that the client gets the error of the query."""
RECORD_OVERHEAD_BYTES: Final = 256 * 1024
"""The space in a record for the parts of an invocation besides its argument, mostly headers."""
LONG_TIMEOUT_MS: Final = 60 * 60 * 1000
"""The maximum of `restatectl --request-timeout`. The client decides how long it waits."""
VERIFICATION_TIMEOUT_MS: Final = 24 * 60 * 60 * 1000
"""For one snapshot. The client sees the progress, and can disconnect."""


def node_ctl(node: Node, bound: Sequence[NamedAddress]) -> NodeCtl:
    """The handlers that every node has. `bound` are the addresses on which its servers listen."""
    return NodeCtl(
        node.options,
        node.cache,
        node.ports.clock,
        node.started_at,
        statuses_of(node),
        Addresses(lambda: bound, _advertised(node)),
        node.provision,
        lambda: _open_stores(node.ports.disk),
    )


def _open_stores(disk: Disk) -> Mapping[str, RocksStore]:
    """The open databases. Simulated disks have none to compact."""
    return disk.open_stores() if isinstance(disk, RealDisk) else {}


def pages(node: Node, handlers: NodeCtl, watchdog: LoopWatchdog) -> dict[str, PageHandler]:
    """Plain HTTP on the fabric port."""

    async def health() -> Page:
        status = 200 if node.disk_watch.has_room else 503
        return Page(status, "application/json", handlers.health_json())

    return {"/health": health, "/metrics": metrics_page(registry_of(node, watchdog))}


def grpc_handlers(node: Node, handlers: NodeCtl) -> list[AnyHandler]:
    """A handler for each method that this node's roles serve; other methods are UNIMPLEMENTED."""
    rows = [*_node_ctl(handlers), *_metadata_proxy(MetadataProxyHandlers(node.client))]
    rows += [*_operator(node), *_repairs(node)]
    if node.has_role(Role.WORKER):
        rows += _snapshots(node)
    if node.has_role(Role.LOG_SERVER):
        rows += _log_server(node)
    if node.metadata_server is not None:
        rows += _metadata_server(MetadataServerHandlers(node.metadata_server))
        recovery = RecoveryHandlers(node.metadata_server)
        rows.append(UnaryHandler(OperatorSvc.RecoverMetadata, recovery.recover))
    if node.has_role(Role.ADMIN):
        rows += [*_cluster_ctrl(node), *_schedules(node)]
    return rows


def admin_api(node: Node) -> AsgiApplication:
    """The admin API of a node that is ready."""
    assert node.ports.services is not None, "an admin node can call services"
    ingress = node.options.ingress.advertised_address
    registry = SchemaRegistry(
        node.cache, node.client, node.ports.services, node.clock, node.ports.stream()
    )
    return AdminApplication(
        AdminSources(
            about=About(RESTATE_VERSION, __version__, str(ingress) if ingress else None),
            defaults=node.handler_defaults,
            nodes=node.cache.nodes,
            registry=registry,
            patcher=StatePatcher(node.cache, _started(node.membership), node.fabric),
            controls=InvocationControl(_started(node.calls), node.ports.stream()),
            schedules=schedule_control(node, node.ports.stream()),
            flow=FlowControl(RuleStore(node.client), node.cache, _started(node.calls), node.clock),
            page_rule=_page_rule(node.options),
            query=query_endpoint(_query_engine(node)),
            no_room=node.disk_watch.no_room,
        )
    )


def admin_api_with_page(node: Node) -> AsgiApplication:
    """The admin API behind the web page, unless the page is disabled."""
    if node.options.admin.disable_web_ui:
        return admin_api(node)
    return PageApplication(
        PageSources(
            node_name=node.options.node_name or "",
            read_only=node.options.admin.web_ui_read_only,
            rule=_page_rule(node.options),
            cluster=_started(node.cluster_sources),
            activity=Activity(_query_engine(node), node.clock),
            clock=node.clock,
            ingress=ingress_api(node),
            admin_api=admin_api(node),
        )
    )


def _page_rule(options: NodeOptions) -> PageRule:
    listeners = (options, options.admin, options.ingress)
    addresses = [str(listener.advertised_address or "") for listener in listeners]
    hosts = [urlsplit(address).hostname or "" for address in addresses]
    return PageRule([*options.admin.allowed_hosts, *filter(None, hosts)])


def _query_engine(node: Node) -> QueryEngine:
    membership = _started(node.membership)
    return user_engine(
        node.cache,
        membership,
        node.fabric,
        lambda: node.cache.schema.value,
        node.queries,
        rules=RuleStore(node.client).read,
    )


def ingress_api(node: Node) -> Ingress:
    """The ingress of a node that is ready."""
    client = InvocationClient(
        _started(node.calls),
        node.clock,
        node.ports.stream(),
        node.record_limit.cluster_format,
        node.options.worker.invoker.concurrent_invocations_limit,
    )
    configured_bytes = node.options.ingress.request_size_limit_bytes

    def body_bytes_max() -> int:
        """A body travels in one record, beside the headers that came with it."""
        room_bytes = node.record_limit.bytes_max - RECORD_OVERHEAD_BYTES
        return max(0, min(configured_bytes, room_bytes))

    ingestion = IngestionContext(
        options=node.options.ingress.ingestion_api,
        metadata=node.cache,
        handler_defaults=node.handler_defaults,
        calls=_started(node.calls),
        memory=node.memory,
        clock=node.clock,
        rng=node.ports.stream(),
        cluster_format=node.record_limit.cluster_format,
        message_bytes_max=body_bytes_max,
        no_room=node.disk_watch.no_room,
    )
    return Ingress(
        node.cache.schema,
        client,
        node.handler_defaults,
        body_bytes_max,
        node.memory,
        node.disk_watch.no_room,
        meters=node.ports.meters,
        ingestion=IngestionService(ingestion),
        spans=_request_spans(node),
    )


def _request_spans(node: Node) -> RequestSpans | None:
    if node.ports.tracer is None:
        return None
    return RequestSpans(node.ports.tracer, node.ports.stream(), node.cluster_format)


def _advertised(node: Node) -> list[NamedAddress]:
    address = str(node.options.advertised_address)
    addresses = [NamedAddress("message-fabric-server", address, AddressKind.HTTP)]
    if node.has_role(Role.ADMIN):
        admin = str(node.options.admin.advertised_address)
        addresses.insert(0, NamedAddress("admin-api-server", admin, AddressKind.HTTP))
    if node.has_role(Role.HTTP_INGRESS):
        ingress = str(node.options.ingress.advertised_address)
        addresses.insert(0, NamedAddress("http-ingress-server", ingress, AddressKind.HTTP))
    return addresses


def _node_ctl(handlers: NodeCtl) -> list[AnyHandler]:
    return [
        UnaryHandler(NodeCtlSvc.GetIdent, handlers.get_ident),
        UnaryHandler(NodeCtlSvc.GetMetadata, handlers.get_metadata),
        UnaryHandler(NodeCtlSvc.ProvisionCluster, handlers.provision_cluster),
        UnaryHandler(
            NodeCtlSvc.TriggerCompaction, handlers.trigger_compaction, COMPACTION_TIMEOUT_MS
        ),
        UnaryHandler(NodeCtlSvc.ClusterHealth, handlers.cluster_health),
    ]


def _metadata_proxy(handlers: MetadataProxyHandlers) -> list[AnyHandler]:
    return [
        UnaryHandler(MetadataProxySvc.Get, handlers.get),
        UnaryHandler(MetadataProxySvc.GetVersion, handlers.get_version),
        UnaryHandler(MetadataProxySvc.Put, handlers.put),
        UnaryHandler(MetadataProxySvc.Delete, handlers.delete),
    ]


def _metadata_server(handlers: MetadataServerHandlers) -> list[AnyHandler]:
    return [
        UnaryHandler(MetadataServerSvc.Status, handlers.status),
        UnaryHandler(MetadataServerSvc.AddNode, handlers.add_node),
        UnaryHandler(MetadataServerSvc.RemoveNode, handlers.remove_node),
        UnaryHandler(MetadataServerSvc.Get, handlers.get),
        UnaryHandler(MetadataServerSvc.GetVersion, handlers.get_version),
        UnaryHandler(MetadataServerSvc.Put, handlers.put),
        UnaryHandler(MetadataServerSvc.Delete, handlers.delete),
        UnaryHandler(MetadataServerSvc.Provision, handlers.provision),
    ]


def _operator(node: Node) -> list[AnyHandler]:
    """What our own tool asks beyond Restate's interface."""

    def alive() -> frozenset[GenerationalNodeId]:
        return _started(node.membership).alive.value

    def log_events(log: LogId) -> Iterable[DecisionEvent]:
        return () if node.bifrost is None else node.improvement.events_of(log)

    def partition_events(partition: PartitionId) -> Iterable[DecisionEvent]:
        return () if node.controller is None else node.controller.events_of(partition)

    sources = OperatorSources(alive, log_events, partition_events)
    handlers = OperatorHandlers(node.cache, node.client, sources)
    return [
        UnaryHandler(OperatorSvc.PlanConfiguration, handlers.plan_configuration),
        UnaryHandler(OperatorSvc.SetConfiguration, handlers.set_configuration),
        UnaryHandler(OperatorSvc.PlanStorageStates, handlers.plan_storage_states),
        UnaryHandler(OperatorSvc.PlanWorkerStates, handlers.plan_worker_states),
        UnaryHandler(OperatorSvc.GetEvents, handlers.get_events),
    ]


def _late(
    handlers: Callable[[], Handlers],
    method: UnaryMethod[Request, Response],
    call: Callable[[Handlers, Request], Awaitable[Response]],
    timeout_ms: int = TIMEOUT_MS_DEFAULT,
) -> AnyHandler:
    """For handlers that exist only once the node has joined; before, they raise UNAVAILABLE."""

    async def handle(request: Request) -> Response:
        return await call(handlers(), request)

    return UnaryHandler(method, handle, timeout_ms)


def _repairs(node: Node) -> list[AnyHandler]:
    """Of the log server of this node."""

    def repairs() -> RepairService:
        if not node.has_role(Role.LOG_SERVER):
            text = "this node does not have the role log-server: choose one that has it"
            raise GrpcError(StatusCode.FAILED_PRECONDITION, text)
        return _started(node.repairs)

    return [
        _late(repairs, OperatorSvc.StartRepair, RepairService.start_repair),
        _late(repairs, OperatorSvc.GetRepair, RepairService.get_repair),
    ]


def _snapshots(node: Node) -> list[AnyHandler]:
    """The part of the operator service that only workers have."""

    def snapshots() -> SnapshotsSvc:
        _started(node.worker)
        return SnapshotsSvc(node.snapshots, node.tasks)

    def verify(request: VerifySnapshotRequest) -> AsyncIterator[VerifySnapshotResponse]:
        return snapshots().verify_snapshot(request)

    return [
        _late(snapshots, OperatorSvc.ListSnapshots, SnapshotsSvc.list_snapshots, LONG_TIMEOUT_MS),
        StreamHandler(OperatorSvc.VerifySnapshot, verify, VERIFICATION_TIMEOUT_MS),
    ]


def _log_server(node: Node) -> list[AnyHandler]:
    def server() -> LogServerSvc:
        return LogServerSvc(_started(node.log_server))

    return [
        _late(server, LogServerMethods.GetLogletInfo, LogServerSvc.get_loglet_info),
        _late(server, LogServerMethods.GetDigest, LogServerSvc.get_digest),
    ]


def _cluster_ctrl(node: Node) -> list[AnyHandler]:
    """The methods of an admin node."""

    def ctrl() -> ClusterCtrl:
        return _started(node.cluster_ctrl)

    def query(request: QueryRequest) -> AsyncIterator[QueryResponse]:
        return _started(node.query_service).query(request)

    service = ClusterCtrlSvc
    return [
        _late(ctrl, service.GetClusterState, ClusterCtrl.get_cluster_state),
        _late(ctrl, service.GetClusterConfiguration, ClusterCtrl.get_cluster_configuration),
        _late(ctrl, service.SetClusterConfiguration, ClusterCtrl.set_cluster_configuration),
        _late(ctrl, service.ListLogs, ClusterCtrl.list_logs),
        _late(ctrl, service.DescribeLog, ClusterCtrl.describe_log),
        _late(ctrl, service.FindTail, ClusterCtrl.find_tail),
        _late(ctrl, service.TrimLog, ClusterCtrl.trim_log),
        _late(ctrl, service.SealAndExtendChain, ClusterCtrl.seal_and_extend_chain),
        _late(ctrl, service.SealChain, ClusterCtrl.seal_chain),
        _late(
            ctrl,
            service.CreatePartitionSnapshot,
            ClusterCtrl.create_partition_snapshot,
            LONG_TIMEOUT_MS,
        ),
        _late(ctrl, service.SyncEpochMetadata, ClusterCtrl.sync_epoch_metadata),
        _late(lambda: _started(node.calls), OperatorSvc.ExplainInvocation, explain_invocation),
        StreamHandler(service.Query, query, QUERY_TIMEOUT_MS),
    ]


def _schedules(node: Node) -> list[AnyHandler]:
    def service() -> ScheduleService:
        _started(node.calls)
        return ScheduleService(schedule_control(node, node.ports.stream()))

    return [
        _late(service, SchedulesSvc.Create, ScheduleService.create),
        _late(service, SchedulesSvc.List, ScheduleService.list),
        _late(service, SchedulesSvc.Pause, ScheduleService.pause),
        _late(service, SchedulesSvc.Resume, ScheduleService.resume),
        _late(service, SchedulesSvc.Delete, ScheduleService.delete),
        _late(service, SchedulesSvc.RunNow, ScheduleService.run_now),
    ]


def _started(handlers: Handlers | None) -> Handlers:
    if handlers is None:
        raise GrpcError(StatusCode.UNAVAILABLE, "the node is starting up")
    return handlers
