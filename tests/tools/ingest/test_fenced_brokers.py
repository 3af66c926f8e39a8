"""After a long pause, Kafka fences a broker, and its metadata lists no broker at all."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from struct import pack, unpack_from

from restate_node.tools.ingest.brokers import BrokerClient

API_VERSIONS, METADATA = 18, 3
UNSUPPORTED_VERSION = 35


def text(value: bytes) -> bytes:
    return pack(">h", len(value)) + value


def array(items: list[bytes]) -> bytes:
    return pack(">i", len(items)) + b"".join(items)


class FencedBroker:
    """Its first metadata lists it as the controller, and all further metadata lists no broker."""

    def __init__(self) -> None:
        self._is_fenced = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        _, port = writer.get_extra_info("sockname")
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                request = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                response = request[4:8] + self._answer(request, port)
                writer.write(pack(">i", len(response)) + response)

    def _answer(self, request: bytes, port: int) -> bytes:
        """Speaks version 0 of ApiVersions, and version 4 of Metadata."""
        api, version = unpack_from(">hh", request)
        if api == API_VERSIONS:
            code = UNSUPPORTED_VERSION if version else 0
            return pack(">hi6h", code, 2, API_VERSIONS, 0, 0, METADATA, 0, 4)
        itself = pack(">i", 1) + text(b"127.0.0.1") + pack(">ih", port, -1)
        brokers, self._is_fenced = array([] if self._is_fenced else [itself]), True
        orders = pack(">h", 0) + text(b"orders") + pack(">?", False) + array([])
        topics = array([orders] if b"orders" in request else [])
        return pack(">i", 0) + brokers + text(b"the-id") + pack(">i", 1) + topics


async def test_the_id_of_a_cluster_without_brokers() -> None:
    """Goal: librdkafka does not abort the process. How: a server that gives this answer."""
    async with await asyncio.start_server(FencedBroker().serve, "127.0.0.1", 0) as server:
        host, port = server.sockets[0].getsockname()
        properties = {"bootstrap.servers": f"{host}:{port}", "group.id": "shop"}
        with closing(BrokerClient(properties)) as brokers:
            assert await brokers.cluster_id("orders") == "the-id"
