"""Metadata requests of operators' tools, to one voter of the store or to the whole store.

    MetadataServerHandlers  this server: its state, its membership, its keys if it leads
    MetadataProxyHandlers   any node: the keys, through the node's own client

The handlers turn a message into a message; the node adds them to its table of methods. Tools
compare status codes and parts of the texts, so both are part of the interface.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final, assert_never

from google.protobuf.empty_pb2 import Empty

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import (
    MetadataError,
    MetadataRejected,
    MetadataUnavailable,
    PreconditionNotMet,
)
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.types.cluster.metadata_kv import (
    NODES_CONFIGURATION_KEY,
    Delete,
    DoesNotExist,
    Done,
    MatchesVersion,
    Outcome,
    Precondition,
    PreconditionFailed,
    Provision,
    Provisioned,
    Put,
    Rejected,
    Unconditional,
    VersionedValue,
    request_ids,
)
from restate_node.types.ids import PlainNodeId, Version, plain_text
from restate_node.types.messages.grpc_status import (
    GrpcError,
    StatusCode,
    as_status,
    invalid_argument,
)
from restate_node.types.messages.metadata import (
    NOT_PROVISIONED_TEXT,
    NOT_VOTER_TEXT,
    ChangeReply,
    Executed,
    NotLeaderReply,
    NotProvisionedReply,
    NotVoter,
    Operation,
    ReadValue,
    ReadVersion,
    RemoveFromMetadataCluster,
    TryAgain,
    ValueFound,
    VersionFound,
    VoterChangeStatus,
)
from restate_node.wire.nodes import decode_nodes_configuration, with_dropped_fields
from restate_node.wire.pb import common_pb2, metadata_pb2
from restate_node.wire.pb import metadata_proxy_svc_pb2 as proxy_pb2
from restate_node.wire.pb import metadata_server_svc_pb2 as server_pb2
from restate_node.wire.storage_codec import CodecError

_CODE: Final = {
    VoterChangeStatus.ALREADY_VOTER: StatusCode.ALREADY_EXISTS,
    VoterChangeStatus.NOT_A_VOTER: StatusCode.INVALID_ARGUMENT,
    VoterChangeStatus.NOT_LEADER: StatusCode.INTERNAL,
    VoterChangeStatus.FORBIDDEN: StatusCode.PERMISSION_DENIED,
    VoterChangeStatus.REFUSED: StatusCode.FAILED_PRECONDITION,
    VoterChangeStatus.TRY_LATER: StatusCode.UNAVAILABLE,
}


class MetadataServerHandlers:
    """The methods of `restate.metadata_server_svc.MetadataServerSvc`."""

    def __init__(self, server: MetadataServer) -> None:
        self._server = server
        self._request_ids = request_ids(server.rng.getrandbits(63))

    async def status(self, _: Empty) -> server_pb2.StatusResponse:
        """The state of this server, in every phase."""
        status = self._server.status()
        response = server_pb2.StatusResponse(status=f"MS_{status.phase.name}")
        if not status.voters:
            return response
        response.configuration.version.value = status.voters_version
        for node, created_at_millis in status.voters.items():
            response.configuration.members[node] = created_at_millis
        if status.leader is not None:
            response.leader = status.leader
        if status.snapshot_index:
            response.snapshot.index = status.snapshot_index
            response.snapshot.size = status.snapshot_bytes
        response.raft.term = status.term
        response.raft.applied = status.applied
        response.raft.committed = status.committed
        response.raft.first_index = status.first_index
        response.raft.last_index = status.last_index
        return response

    async def add_node(self, _: Empty) -> Empty:
        """Make this node a voter."""
        _check_verdict(await self._server.join_now())
        return Empty()

    async def remove_node(self, request: server_pb2.RemoveNodeRequest) -> Empty:
        """Remove a voter; only the leader can."""
        node = PlainNodeId(request.plain_node_id)
        created = request.created_at_millis if request.HasField("created_at_millis") else None
        order = RemoveFromMetadataCluster(node, created)
        _check_verdict(await self._server.remove(order))
        return Empty()

    async def get(self, request: server_pb2.GetRequest) -> server_pb2.GetResponse:
        """Read a value linearizably. Only the leader answers."""
        self._check_identity(request)
        found = await self._answer(ReadValue(request.key))
        assert isinstance(found, ValueFound)
        return server_pb2.GetResponse(value=_value_to_pb(found.value))

    async def get_version(self, request: server_pb2.GetRequest) -> server_pb2.GetVersionResponse:
        """Read a version linearizably. Only the leader answers."""
        self._check_identity(request)
        found = await self._answer(ReadVersion(request.key))
        assert isinstance(found, VersionFound)
        return server_pb2.GetVersionResponse(version=_version_to_pb(found.version))

    async def put(self, request: server_pb2.PutRequest) -> Empty:
        """Write a value. Only the leader accepts it."""
        self._check_identity(request)
        value, precondition = _value_of(request), _precondition_of(request)
        await self._execute(Put(next(self._request_ids), request.key, value, precondition))
        return Empty()

    async def delete(self, request: server_pb2.DeleteRequest) -> Empty:
        """Delete a key. Only the leader accepts it."""
        self._check_identity(request)
        precondition = _precondition_of(request)
        await self._execute(Delete(next(self._request_ids), request.key, precondition))
        return Empty()

    async def provision(self, request: server_pb2.ProvisionRequest) -> server_pb2.ProvisionResponse:
        """Provision the cluster on this server. Safe to repeat."""
        blob = request.nodes_configuration
        with as_status(StatusCode.INVALID_ARGUMENT, CodecError):
            configuration = decode_nodes_configuration(blob)
        fingerprint = configuration.cluster_fingerprint
        if not fingerprint:
            raise invalid_argument("the nodes configuration has no cluster fingerprint")
        value = VersionedValue(configuration.version, blob)
        name = configuration.cluster_name
        outcome = await self._execute(Provision(next(self._request_ids), value, name, fingerprint))
        assert isinstance(outcome, Provisioned)
        return server_pb2.ProvisionResponse(newly_provisioned=outcome.newly_provisioned)

    # ------------------------------------------------------------ inside

    def _check_identity(
        self,
        request: server_pb2.GetRequest | server_pb2.PutRequest | server_pb2.DeleteRequest,
    ) -> None:
        """Raise GrpcError if the request names another cluster. Naming a cluster is optional."""
        identity = self._server.cache.identity()
        fingerprint = request.cluster_fingerprint
        if fingerprint and identity.fingerprint and fingerprint != identity.fingerprint:
            text = "cluster fingerprint mismatch: this is a different cluster; check the address"
            raise GrpcError(StatusCode.PERMISSION_DENIED, text)
        if request.HasField("cluster_name") and request.cluster_name != identity.cluster_name:
            text = f"cluster name mismatch: this is a node of '{identity.cluster_name}'"
            raise GrpcError(StatusCode.PERMISSION_DENIED, text)

    async def _execute(self, command: Put | Delete | Provision) -> Outcome:
        answer = await self._answer(command)
        assert isinstance(answer, Executed)
        match answer.outcome:
            case Done() | Provisioned():
                return answer.outcome
            case PreconditionFailed(message):
                raise GrpcError(StatusCode.FAILED_PRECONDITION, message)
            case Rejected(message):
                raise invalid_argument(message)

    async def _answer(self, operation: Operation) -> ValueFound | VersionFound | Executed:
        answer = await self._server.answer(operation)
        match answer:
            case ValueFound() | VersionFound() | Executed():
                return answer
            case NotLeaderReply(leader):
                hint = "no leader is known" if leader is None else f"ask {plain_text(leader.node)}"
                raise GrpcError(StatusCode.UNAVAILABLE, f"not leader: {hint}")
            case NotVoter():
                raise GrpcError(StatusCode.UNAVAILABLE, NOT_VOTER_TEXT)
            case NotProvisionedReply():
                raise GrpcError(StatusCode.UNAVAILABLE, NOT_PROVISIONED_TEXT)
            case TryAgain(reason):
                raise GrpcError(StatusCode.UNAVAILABLE, reason)
            case _:
                assert_never(answer)


class MetadataProxyHandlers:
    """The methods of `restate.metadata_proxy_svc.MetadataProxySvc`."""

    def __init__(self, client: MetadataClient) -> None:
        self._client = client

    async def get(self, request: proxy_pb2.GetRequest) -> proxy_pb2.GetResponse:
        """Read a value linearizably."""
        with _store_errors():
            value = await self._client.get(request.key)
        return proxy_pb2.GetResponse(value=_value_to_pb(value))

    async def get_version(self, request: proxy_pb2.GetRequest) -> proxy_pb2.GetVersionResponse:
        """Read a version linearizably."""
        with _store_errors():
            version = await self._client.get_version(request.key)
        return proxy_pb2.GetVersionResponse(version=_version_to_pb(version))

    async def put(self, request: proxy_pb2.PutRequest) -> Empty:
        """Write a value.

        With a precondition, a retry is safe. Fields that an older tool drops from the nodes
        configuration are restored, so such a tool cannot end a hold by accident.
        """
        value, precondition = _value_of(request), _precondition_of(request)
        with _store_errors():
            is_nodes = request.key == NODES_CONFIGURATION_KEY
            if is_nodes and (stored := await self._client.get(request.key)) is not None:
                with suppress(CodecError):
                    data = with_dropped_fields(value.data, stored.data)
                    value = VersionedValue(value.version, data)
            await self._client.put(request.key, value, precondition)
        return Empty()

    async def delete(self, request: proxy_pb2.DeleteRequest) -> Empty:
        """Delete a key. With a precondition, a retry is safe."""
        precondition = _precondition_of(request)
        with _store_errors():
            await self._client.delete(request.key, precondition)
        return Empty()


def _check_verdict(reply: ChangeReply) -> None:
    if reply.verdict is not VoterChangeStatus.DONE:
        raise GrpcError(_CODE[reply.verdict], reply.reason)


@contextmanager
def _store_errors() -> Generator[None]:
    with (
        as_status(StatusCode.INTERNAL, MetadataError),
        as_status(StatusCode.FAILED_PRECONDITION, PreconditionNotMet),
        as_status(StatusCode.INVALID_ARGUMENT, MetadataRejected),
        as_status(StatusCode.UNAVAILABLE, MetadataUnavailable),
    ):
        yield


def _value_of(request: proxy_pb2.PutRequest | server_pb2.PutRequest) -> VersionedValue:
    if not request.HasField("value"):
        raise invalid_argument("value is required")
    return VersionedValue(Version(request.value.version.value), request.value.bytes)


def _precondition_of(
    request: proxy_pb2.PutRequest
    | proxy_pb2.DeleteRequest
    | server_pb2.PutRequest
    | server_pb2.DeleteRequest,
) -> Precondition:
    if not request.HasField("precondition"):
        raise invalid_argument("precondition is required")
    precondition = request.precondition
    match precondition.kind:
        case metadata_pb2.NONE:
            return Unconditional()
        case metadata_pb2.DOES_NOT_EXIST:
            return DoesNotExist()
        case metadata_pb2.MATCHES_VERSION:
            if not precondition.HasField("version"):
                raise invalid_argument("precondition MATCHES_VERSION needs a version")
            return MatchesVersion(Version(precondition.version.value))
        case _:
            raise invalid_argument(f"precondition kind {precondition.kind} is unknown")


def _version_to_pb(version: Version | None) -> common_pb2.Version | None:
    return None if version is None else common_pb2.Version(value=version)


def _value_to_pb(value: VersionedValue | None) -> metadata_pb2.VersionedValue | None:
    if value is None:
        return None
    version = common_pb2.Version(value=value.version)
    return metadata_pb2.VersionedValue(version=version, bytes=value.data)
