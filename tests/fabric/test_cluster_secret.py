"""Calls between nodes that require the cluster's secret."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from restate_node.protocol.challenge_response import MISSING, AuthResponder
from restate_node.protocol.handshake import Identity, hello
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.ids import GenerationalNodeId, LogletId, PlainNodeId
from restate_node.types.log.offsets import LogletOffset
from restate_node.types.messages.fabric import (
    PROTOCOL_VERSION,
    HandshakeRejected,
    Peer,
    RpcCode,
    RpcFailure,
    Swimlane,
    Welcome,
)
from restate_node.types.messages.log import GetLogletInfo, LogletHeader, LogletInfo, Status
from restate_node.wire.frames import decode_handshake, encode_handshake
from tests.fabric.fabric_world import CLUSTER, FabricWorld, address, tell

INFO = LogletInfo(LogletHeader(Status.OK, LogletOffset(1), LogletOffset(1), False), LogletOffset(0))
SECRET = ClusterSecret("a secret of some length")


async def answer(_: Peer, request: GetLogletInfo) -> msgspec.Struct:
    return INFO


@pytest.mark.parametrize("secret", [SECRET, None, ClusterSecret("another secret, as long")])
def test_only_nodes_with_the_secret_are_served(secret: ClusterSecret | None) -> None:
    """Goal: the proofs fit into the greeting. How: a caller with the secret, and others."""

    async def story(world: FabricWorld) -> None:
        world.two.with_secret(SECRET).router.serve(GetLogletInfo, answer)
        calling = world.one.with_secret(secret).call(
            PlainNodeId(2), GetLogletInfo(LogletId(1)), LogletInfo
        )
        if secret is SECRET:
            assert await calling == INFO
            return
        with pytest.raises(RpcFailure, match="cluster-secret") as caught:
            await calling
        assert caught.value.code is RpcCode.REFUSED

    tell(story)


def test_a_welcome_without_a_proof_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a node sends nothing to a stranger at its peer's address. How: the peer skips the
    proofs, and welcomes everybody.
    """
    welcome = Welcome(PROTOCOL_VERSION, 0, GenerationalNodeId(PlainNodeId(2), 1))
    monkeypatch.setattr(AuthResponder, "ask", lambda *_: welcome)

    async def story(world: FabricWorld) -> None:
        world.two.with_secret(None).router.serve(GetLogletInfo, answer)
        calling = world.one.with_secret(SECRET)
        with pytest.raises(RpcFailure, match=MISSING):
            await calling.call(PlainNodeId(2), GetLogletInfo(LogletId(1)), LogletInfo)

    tell(story)


class Stranger:
    """Connects by hand."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.lost = asyncio.get_running_loop().create_future()

    def frames_received(self, frames: list[bytes]) -> None:
        self.frames += frames

    def connection_lost(self, reason: str) -> None:
        self.lost.set_result(reason)


@pytest.mark.parametrize("cluster", [CLUSTER, "?", ""])
def test_a_stranger_learns_nothing(cluster: str) -> None:
    """Goal: a stranger does not even learn the cluster's name. How: a right and a wrong guess."""

    async def story(world: FabricWorld) -> None:
        world.two.with_secret(SECRET)
        transport, stranger = (
            world.network.transport(world.loop.boot("stranger"), address(9)),
            Stranger(),
        )
        connection = await transport.connect(address(2), Swimlane.GENERAL, stranger)
        connection.send(encode_handshake(hello(Identity(cluster, 0, None), 0)))
        await stranger.lost
        assert [decode_handshake(frame) for frame in stranger.frames] == [
            HandshakeRejected(MISSING)
        ]

    tell(story)
