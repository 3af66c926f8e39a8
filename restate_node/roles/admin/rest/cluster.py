"""The routes about the cluster and this server: health, version, and unsupported features.

A node does not consume Kafka; `restate-ingest` does. The two lists of Kafka objects are empty,
so that tools can read them. All other Kafka paths answer 501 with the command.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from restate_node.installation import Extra
from restate_node.roles.admin.rest.json_bodies import ApiError, json_response
from restate_node.roles.admin.rest.routes import serves
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.access import AccessRole
from restate_node.types.nodes import MetadataServerState, NodesConfiguration, Role

ADMIN_API_VERSION_MIN = 2
ADMIN_API_VERSION_MAX = 5
FEATURES = ("protocol_v7",)
"""Restate's names of optional features; the web UI reads the columns that belong to them."""


@dataclass(frozen=True, slots=True)
class ServerInfo:
    """What this server tells clients about itself.

    `version` is the release of Restate that it is compatible with: the `restate` CLI and the web UI
    choose their queries by it. `ingress_endpoint` is where clients call services.
    """

    version: str
    node_version: str
    ingress_endpoint: Callable[[], str]
    signing_key: str | None = None


class SigningKey(msgspec.Struct):
    """The public key with which SDKs check the requests of this node. Null if it signs none."""

    public_key: str | None


class Versions(msgspec.Struct):
    """`version` is the compatible release of Restate, `restate_node_version` this server's own."""

    version: str
    min_admin_api_version: int
    max_admin_api_version: int
    ingress_endpoint: str | None
    features: dict[str, bool]
    restate_node_version: str


class MetadataHealth(msgspec.Struct):
    """The ids of the nodes that are voters of the metadata store."""

    members: Sequence[int]


class ClusterHealth(msgspec.Struct):
    """The cluster, as its nodes configuration describes it."""

    cluster_name: str
    metadata_cluster_health: MetadataHealth


class ClusterRoutes:
    """The handlers of the routes about health, versions and the cluster."""

    def __init__(
        self,
        about: ServerInfo,
        nodes: Watch[NodesConfiguration],
        no_room: Callable[[], str | None],
    ) -> None:
        self._about = about
        self._nodes = nodes
        self._no_room = no_room

    @serves("GET /health", {200: None}, role=None)
    async def health(self, _: Request) -> Response:
        """Ask whether this node takes new work."""
        # 503 while the node takes no new work. All other pages answer, to make room.
        if (reason := self._no_room()) is not None:
            raise ApiError(503, reason)
        return Response()

    @serves("GET /version", {200: Versions}, role=AccessRole.READ)
    async def version(self, _: Request) -> Response:
        """Get the versions of server and API."""
        versions = Versions(
            version=self._about.version,
            min_admin_api_version=ADMIN_API_VERSION_MIN,
            max_admin_api_version=ADMIN_API_VERSION_MAX,
            ingress_endpoint=self._about.ingress_endpoint(),
            features=dict.fromkeys(FEATURES, True),
            restate_node_version=self._about.node_version,
        )
        return json_response(200, versions)

    @serves("GET /signing-key", {200: SigningKey}, role=AccessRole.READ)
    async def signing_key(self, _: Request) -> Response:
        """Get the public key of signed requests."""
        return json_response(200, SigningKey(self._about.signing_key))

    @serves("GET /cluster-health", {200: ClusterHealth}, role=None)
    async def cluster_health(self, _: Request) -> Response:
        """List the voters of the metadata store."""
        # 503 before there is a cluster.
        nodes = self._nodes.value
        voters = [
            node.id
            for node in nodes.all_nodes()
            if Role.METADATA_SERVER in node.roles
            and node.metadata_server_state is MetadataServerState.MEMBER
        ]
        if not voters:
            raise ApiError(503, "the cluster is not provisioned yet")
        health = ClusterHealth(nodes.cluster_name, MetadataHealth(sorted(voters)))
        return json_response(200, health)

    async def no_subscriptions(self, _: Request) -> Response:
        return json_response(200, {"subscriptions": []})

    async def no_kafka_clusters(self, _: Request) -> Response:
        return json_response(200, {"clusters": []})

    async def no_kafka(self, _: Request) -> Response:
        raise ApiError(
            501,
            f"a node does not consume Kafka: run {Extra.KAFKA.command}, then "
            "restate-ingest --brokers HOST:PORT --group GROUP TOPIC=Service/handler",
        )
