"""The connections of this tool to the cluster: any address leads to the newest metadata.

    addresses of the command line ──GetIdent──▶ newest nodes configuration among the answers
            nodes of that version ──GetIdent──▶ newest logs and partition table; a majority
                                                must answer, stragglers are hardly waited for
              nodes with the role ──the call──▶ one after the other until one succeeds

Nodes that are not alive are skipped, because their metadata may be outdated. A node that cannot be
reached is not asked twice in one invocation. If an address of the command line belongs to N1, it is
used for N1 from then on: it works from the operator's machine, and the advertised address may not.

With a single address, these calls connect to no other node. Commands that ask particular nodes
(`metadata-server list-servers`, `replicated-loglet info`) dial them all the same.

Invariants: at most `CALLS_MAX` calls are under way; an object is fetched once per invocation.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NoReturn, TypeVar

from google.protobuf.empty_pb2 import Empty

from restate_node.tools.ctl.client.address import Address, parse_address
from restate_node.tools.ctl.client.failures import CallsFailed, failures_text, first_success
from restate_node.tools.ctl.client.node_client import (
    DEFAULT_TIMEOUTS,
    NO_CREDENTIALS,
    NOT_A_NODE,
    NodeClient,
    Timeouts,
)
from restate_node.tools.ctl.errors import CallFailed, CtlError, NotProvisioned
from restate_node.tools.ctl.settings import Credentials
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.cluster.old_peers import why_not_upgraded
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import Logs
from restate_node.types.messages.grpc_methods import Request, Response, StreamMethod, UnaryMethod
from restate_node.types.nodes import Node, NodesConfiguration, Role
from restate_node.types.partitions import PartitionTable
from restate_node.wire.logs import decode_logs
from restate_node.wire.nodes import decode_nodes_configuration
from restate_node.wire.partitions import decode_partition_table
from restate_node.wire.pb.cluster_ctrl_pb2 import (
    ClusterStateRequest,
    GetClusterConfigurationRequest,
)
from restate_node.wire.pb.cluster_pb2 import ClusterConfiguration, ClusterState
from restate_node.wire.pb.common_pb2 import MetadataServerStatus, NodeStatus
from restate_node.wire.pb.methods import ClusterCtrlSvc, NodeCtlSvc, OperatorSvc
from restate_node.wire.pb.node_ctl_svc_pb2 import GetMetadataRequest, IdentResponse
from restate_node.wire.storage_codec import CodecError

CALLS_MAX = 32
"""The most calls that are under way at once."""
STRAGGLER_TIMEOUT_MS = 250
"""How long the remaining nodes have for each further answer once a majority has answered."""
ASK_AGAIN_S = 0.2
YOUNG_S = 3
"""The age at which a node has usually joined its cluster."""
NOT_PROVISIONED = (
    "the cluster appears to be not provisioned: provision it with `restatectl provision`"
)

Item = TypeVar("Item")
Result = TypeVar("Result")
Metadata = TypeVar("Metadata", NodesConfiguration, Logs, PartitionTable)


@dataclass(frozen=True, slots=True)
class IdentifiedNode:
    """The identity of a node, and the connection to it."""

    node_client: NodeClient
    ident: IdentResponse

    @property
    def alive(self) -> bool:
        return self.ident.status == NodeStatus.ALIVE

    @property
    def is_young(self) -> bool:
        """Whether the node has just started, and may join a cluster in a moment."""
        return self.ident.status == NodeStatus.STARTING_UP and self.ident.age_s < YOUNG_S


class ClusterClient:
    """The connections of one command to a cluster.

    Use as `async with`; every method may raise CtlError.
    """

    def __init__(
        self,
        addresses: Sequence[Address],
        timeouts: Timeouts = DEFAULT_TIMEOUTS,
        *,
        single: bool = False,
        rng: random.Random | None = None,
        tls: Credentials = NO_CREDENTIALS,
    ) -> None:
        assert addresses, "at least one address is needed"
        assert not single or len(addresses) == 1, "a single address is one address"
        self.addresses = tuple(addresses)
        self.single = single
        self._timeouts = timeouts
        self._tls = tls
        self._rng = rng or random.Random()
        self._node_clients: dict[str, NodeClient] = {}
        self._client_of_node: dict[PlainNodeId, NodeClient] = {}
        self._unreachable: dict[str, CallFailed] = {}
        self._under_way = asyncio.Semaphore(CALLS_MAX)
        self._answers: list[IdentifiedNode] = []
        self._failures: list[CallFailed] = []
        self._nodes: NodesConfiguration | None = None
        self._logs: Logs | None = None
        self._table: PartitionTable | None = None

    async def __aenter__(self) -> ClusterClient:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await asyncio.gather(*(node_client.close() for node_client in self._node_clients.values()))

    # ------------------------------------------------------------ objects

    async def nodes_configuration(self) -> NodesConfiguration:
        """The newest nodes configuration of the nodes at the given addresses."""
        if self._nodes is None:
            answers, failures = await self.first_answers(lambda answer: not answer.is_young)
            self._answers = answers
            if not answers:
                raise CtlError(failures_text("cannot reach the cluster", failures))
            self._failures = failures
            found = await self._newest(
                answers, MetadataKind.NODES_CONFIGURATION, decode_nodes_configuration
            )
            self._nodes = found if found is not None else await self._no_cluster(answers)
        return self._nodes

    async def logs(self) -> Logs:
        """The newest logs metadata among a majority of the nodes, or among all that answer."""
        if self._logs is None:
            self._logs = await self._from_nodes(MetadataKind.LOGS, decode_logs)
            if not self._logs.version:
                raise NotProvisioned(NOT_PROVISIONED)
        return self._logs

    async def partition_table(self) -> PartitionTable:
        """The newest partition table among a majority of the nodes, or among all that answer."""
        if self._table is None:
            self._table = await self._from_nodes(
                MetadataKind.PARTITION_TABLE, decode_partition_table
            )
        return self._table

    async def state(self, timeout_ms: int | None = None) -> ClusterState:
        """The living nodes and their processors, as an admin node knows them."""
        method, request = ClusterCtrlSvc.GetClusterState, ClusterStateRequest()
        return (await self.try_each(method, request, Role.ADMIN, timeout_ms)).cluster_state

    async def configuration(self) -> ClusterConfiguration:
        """The cluster configuration, as an admin node knows it."""
        method, request = ClusterCtrlSvc.GetClusterConfiguration, GetClusterConfigurationRequest()
        return (await self.ask_admin(method, request)).cluster_configuration

    async def first_answers(
        self, is_enough: Callable[[IdentifiedNode], bool]
    ) -> tuple[list[IdentifiedNode], list[CallFailed]]:
        """Ask the given addresses for their identities. Nodes that have just started, or do not
        listen yet, are asked again until the connect timeout.
        """
        deadline = time.monotonic() + self._timeouts.connect_ms / 1000
        while True:
            answers, failures = await self._idents([self.node_client(a) for a in self.addresses])
            may_change = all(failure.refused for failure in failures)
            if any(map(is_enough, answers)) or not may_change or time.monotonic() > deadline:
                return answers, failures
            self.forgive()
            await asyncio.sleep(ASK_AGAIN_S)

    def direct_answers(self) -> Sequence[IdentifiedNode]:
        """The identities of the nodes at the given addresses, alive or not."""
        return self._answers

    async def newest_copies(self) -> dict[MetadataKind, bytes]:
        """Fetch the newest copy of each metadata object, for a recovery.

        Nodes that answer but do not count as alive are included.
        """
        node_clients = [self.node_client(address) for address in self.addresses]
        if self._nodes is not None and not self.single:
            node_clients += self._in_order(self._nodes.all_nodes())
        answers, _ = await self._idents(list(dict.fromkeys(node_clients)))
        copies: dict[MetadataKind, bytes] = {}
        for kind in MetadataKind:
            with suppress(CallsFailed):
                if found := await self._newest_blob(answers, kind):
                    _, copies[kind] = found
        return copies

    # ------------------------------------------------------------ calls

    def node_client(self, address: Address) -> NodeClient:
        """The connection to an address."""
        node_client = self._node_clients.get(address.target)
        if node_client is None:
            node_client = self._node_clients[address.target] = NodeClient(
                address, self._timeouts, self._tls
            )
        return node_client

    def client_for(self, node: Node) -> NodeClient:
        """The client for a node: a known connection, or else one to its advertised address."""
        known = self._client_of_node.get(node.id)
        return known or self.node_client(parse_address(node.address).at(node.ip))

    async def call(
        self,
        node_client: NodeClient,
        method: UnaryMethod[Request, Response],
        request: Request,
        timeout_ms: int | None = None,
    ) -> Response:
        """Call a node. Raises CallFailed, at once if the node was unreachable before."""
        return await self._guarded(
            node_client, lambda: node_client.call(method, request, timeout_ms)
        )

    def forgive(self) -> None:
        """Forget which nodes were unreachable, so that a waiting command asks them again."""
        self._unreachable.clear()

    async def try_each(
        self,
        method: UnaryMethod[Request, Response],
        request: Request,
        role: Role | None = None,
        timeout_ms: int | None = None,
        *,
        ends_at_timeout: bool = False,
    ) -> Response:
        """Call the nodes with this role in turn, and return the first answer.

        The request MUST be safe to repeat, because a node that failed may have acted. With
        `ends_at_timeout`, no other node is asked after a timeout.
        """
        return await first_success(
            await self._candidates(role),
            lambda node_client: self.call(node_client, method, request, timeout_ms),
            lambda failure: _is_final(method, failure) or (ends_at_timeout and failure.timed_out),
        )

    async def try_if_supported(
        self, method: UnaryMethod[Request, Response], request: Request, role: Role | None = None
    ) -> Response | None:
        """Like `try_each`, but None if the nodes lack the method, as Restate's servers may."""
        try:
            return await self.try_each(method, request, role)
        except CallsFailed as error:
            if error.is_unknown_method:
                return None
            raise

    async def ask_admin(self, method: UnaryMethod[Request, Response], request: Request) -> Response:
        """Call the admin nodes in turn until one answers, as `try_each` does."""
        return await self.try_each(method, request, Role.ADMIN)

    async def ask_nodes(
        self,
        nodes: Sequence[Node],
        method: UnaryMethod[Request, Response],
        request: Request,
        timeout_ms: int | None = None,
    ) -> dict[PlainNodeId, Response | CtlError]:
        """Call all these nodes at once."""
        answers = await self.each(
            nodes, lambda node: self.call(self.client_for(node), method, request, timeout_ms)
        )
        return {node.id: answer for node, answer in zip(nodes, answers, strict=True)}

    async def follow_any(
        self,
        method: StreamMethod[Request, Response],
        request: Request,
        role: Role,
        on_response: Callable[[Response], None],
        timeout_ms: int | None = None,
        has_begun: Callable[[], bool] = lambda: False,
    ) -> None:
        """Stream the responses from the nodes with this role in turn, until one stream completes.

        No other node is asked after NOT_FOUND, or once the caller `has_begun` to use a stream.
        """
        node_clients = await self._candidates(role)
        async with self._under_way:
            await first_success(
                node_clients,
                lambda node_client: node_client.follow(method, request, on_response, timeout_ms),
                lambda failure: (
                    _is_final(method, failure) or failure.status == "NOT_FOUND" or has_begun()
                ),
            )

    async def collect_from_any(
        self,
        method: StreamMethod[Request, Response],
        request: Request,
        role: Role,
        timeout_ms: int | None = None,
        is_final: Callable[[CallFailed], bool] = lambda failure: not failure.unreachable,
    ) -> list[Response]:
        """Collect all streamed responses from the first reachable node with this role.

        The request MUST be safe to repeat. By default a refusal is final, because other nodes would
        refuse the request, too.
        """
        failures: list[CallFailed] = []
        for node_client in await self._candidates(role):
            try:
                return await self._guarded(
                    node_client, partial(node_client.collect, method, request, timeout_ms)
                )
            except CallFailed as failure:
                if is_final(failure):
                    raise
                failures.append(failure)
        raise CallsFailed(failures)

    async def each(
        self, items: Iterable[Item], ask: Callable[[Item], Awaitable[Result]]
    ) -> list[Result | CtlError]:
        """Call `ask` for all items at once. A CtlError takes the place of its result."""

        async def one(item: Item) -> Result | CtlError:
            try:
                return await ask(item)
            except CtlError as error:
                return error

        return await asyncio.gather(*(one(item) for item in items))

    # ------------------------------------------------------------ inside

    async def _guarded(
        self, node_client: NodeClient, ask: Callable[[], Awaitable[Result]]
    ) -> Result:
        target = node_client.address.target
        if target in self._unreachable:
            raise self._unreachable[target]
        async with self._under_way:
            try:
                return await ask()
            except CallFailed as failure:
                if failure.unreachable:
                    self._unreachable[target] = failure
                raise

    async def _from_nodes(
        self, kind: MetadataKind, decode: Callable[[bytes], Metadata]
    ) -> Metadata:
        nodes = (await self.nodes_configuration()).all_nodes()
        node_clients = (
            [self.node_client(self.addresses[0])] if self.single else self._in_order(nodes)
        )
        enough = len(node_clients) // 2 + 1
        answers, failures = await self._idents(node_clients, enough)
        found = await self._newest(answers, kind, decode) if answers else None
        if found is None:
            name = kind.name.lower().replace("_", " ")
            raise CtlError(failures_text(f"no node answers with its {name}", failures))
        return found

    async def _candidates(self, role: Role | None) -> list[NodeClient]:
        if self.single:
            return [await self._single_with(role)]
        configuration = await self.nodes_configuration()
        nodes = configuration.all_nodes() if role is None else configuration.with_role(role)
        if not nodes:
            wanted = "" if role is None else f" with the role {role.value}"
            raise CtlError(f"the cluster has no node{wanted}: see `restatectl nodes list`")
        return self._in_order(nodes, shuffle=False)

    async def _single_with(self, role: Role | None) -> NodeClient:
        node_client = self.node_client(self.addresses[0])
        if role is not None:
            ident = await self.call(node_client, NodeCtlSvc.GetIdent, Empty())
            if role.value not in ident.roles:
                raise CtlError(
                    f"{node_client.address} does not have the role {role.value}, "
                    "which the command needs: "
                    "use --address to let it find one"
                )
        return node_client

    def _in_order(self, nodes: Sequence[Node], shuffle: bool = True) -> list[NodeClient]:
        """The clients for these nodes in the order to try them, connected nodes first.

        With `shuffle`, the others are in random order, to spread the load of many users.
        """
        connected = [node for node in nodes if node.id in self._client_of_node]
        rest = [node for node in nodes if node.id not in self._client_of_node]
        if shuffle:
            self._rng.shuffle(rest)
        return list(dict.fromkeys(self.client_for(node) for node in [*connected, *rest]))

    async def _idents(
        self, node_clients: Sequence[NodeClient], enough: int | None = None
    ) -> tuple[list[IdentifiedNode], list[CallFailed]]:
        """Ask all nodes for their identity.

        Once `enough` living nodes have answered, wait only briefly for the others.
        """
        pending = {asyncio.create_task(self._ident(node_client)) for node_client in node_clients}
        started = list(pending)
        answers: list[IdentifiedNode] = []
        failures: list[CallFailed] = []
        try:
            while pending:
                settled = enough is not None and sum(a.alive for a in answers) >= enough
                done, pending = await asyncio.wait(
                    pending,
                    timeout=STRAGGLER_TIMEOUT_MS / 1000 if settled else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                if not done:
                    break
                for task in done:
                    error = task.exception()
                    if isinstance(error, CallFailed):
                        failures.append(error)
                    else:
                        answers.append(task.result())
        finally:
            for task in started:
                task.cancel()
            await asyncio.gather(*started, return_exceptions=True)
        return answers, failures

    async def _ident(self, node_client: NodeClient) -> IdentifiedNode:
        try:
            ident = await self.call(node_client, NodeCtlSvc.GetIdent, Empty())
        except CallFailed as failure:
            if failure.status == "UNIMPLEMENTED":  # a gRPC server, but not a node
                raise CallFailed(failure.address, failure.status, NOT_A_NODE) from None
            raise
        if ident.HasField("node_id"):
            self._client_of_node.setdefault(PlainNodeId(ident.node_id.id), node_client)
        return IdentifiedNode(node_client, ident)

    async def _newest(
        self,
        answers: Sequence[IdentifiedNode],
        kind: MetadataKind,
        decode: Callable[[bytes], Metadata],
    ) -> Metadata | None:
        """Fetch and decode the newest version of a metadata object that a living node has.

        None if no node has the object.
        """
        return await self._decoded([answer for answer in answers if answer.alive], kind, decode)

    async def _decoded(
        self,
        answers: Sequence[IdentifiedNode],
        kind: MetadataKind,
        decode: Callable[[bytes], Metadata],
    ) -> Metadata | None:
        found = await self._newest_blob(answers, kind)
        if found is None:
            return None
        address, blob = found
        try:
            return decode(blob)
        except CodecError as error:
            raise CtlError(f"{address} sent an unreadable object: {error}") from None

    async def _newest_blob(
        self, answers: Sequence[IdentifiedNode], kind: MetadataKind
    ) -> tuple[Address, bytes] | None:
        """Fetch an object from the node with the newest version. None if no node has one."""
        known = [answer for answer in answers if version_of(answer.ident, kind) > 0]
        known.sort(key=lambda answer: version_of(answer.ident, kind), reverse=True)
        request = GetMetadataRequest(kind=int(kind))  # type: ignore[arg-type]

        async def fetch(node_client: NodeClient) -> tuple[Address, bytes]:
            return node_client.address, (
                await self.call(node_client, NodeCtlSvc.GetMetadata, request)
            ).encoded

        return (
            await first_success([answer.node_client for answer in known], fetch) if known else None
        )

    async def _no_cluster(self, answers: Sequence[IdentifiedNode]) -> NoReturn:
        """Raise the reason why nodes answer, but none is alive and has the nodes configuration."""
        kind, decode = MetadataKind.NODES_CONFIGURATION, decode_nodes_configuration
        states = [f"{a.node_client.address} is {_status_text(a.ident)}" for a in answers]
        said = "; ".join([*states, *(str(failure) for failure in self._failures)])
        starting = [a for a in answers if a.ident.status == NodeStatus.STARTING_UP]
        known = await self._decoded(starting, kind, decode)
        if known is not None and (reason := why_not_upgraded(known)):
            raise CtlError(reason)
        if any(version_of(answer.ident, kind) for answer in answers):
            raise NotProvisioned(f"{said}: try again, or name another node")
        awaiting = MetadataServerStatus.MS_AWAITING_PROVISIONING
        if any(answer.ident.metadata_server_status == awaiting for answer in answers):
            raise NotProvisioned(NOT_PROVISIONED)
        raise NotProvisioned(
            f"no cluster metadata: {said}. Has the cluster been provisioned yet? If not, "
            "use `restatectl provision`"
        )


def _status_text(ident: IdentResponse) -> str:
    name = {NodeStatus.ALIVE: "alive", NodeStatus.SHUTTING_DOWN: "shutting down"}
    return name.get(ident.status, "starting up")


def version_of(ident: IdentResponse, kind: MetadataKind) -> int:
    """The version of an object that a node says it has."""
    match kind:
        case MetadataKind.NODES_CONFIGURATION:
            return ident.nodes_config_version
        case MetadataKind.LOGS:
            return ident.logs_version
        case MetadataKind.SCHEMA:
            return ident.schema_version
        case MetadataKind.PARTITION_TABLE:
            return ident.partition_table_version


def _is_final(method: object, failure: CallFailed) -> bool:
    """Whether a failure means that no other node should be asked.

    Requests about snapshots are never final, because each worker node has its own options for the
    repository.
    """
    return failure.final and method not in (OperatorSvc.ListSnapshots, OperatorSvc.VerifySnapshot)
