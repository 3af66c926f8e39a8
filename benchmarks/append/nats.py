"""The world of `--vs nats`: three servers with JetStream, which sync each message.

A log is a stream in files with three replicas, an append is a publication that the stream
acknowledges, and a trim is a purge. `sync_interval: always` gives it our durability: by default,
NATS syncs every two minutes.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from benchmarks.append.cluster_files import HOST
from benchmarks.append.peer_connection import (
    NODES,
    POLL_S,
    READY_WITHIN_S,
    PeerConnection,
    running,
    version_of,
)
from benchmarks.append.world import WorldFailed
from benchmarks.common import processes
from restate_node.bifrost.appender import OnCommitted
from restate_node.bifrost.errors import AppendFailed
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import RecordBatch

PROGRAM: Final = "nats-server"
SYNCS_SINCE: Final = (2, 10)
"""Earlier versions cannot sync each message, and their rows say so."""
READ_MESSAGES_MAX: Final = 1000
RETRY_AFTER_S: Final = 1.0
_ACKS, _ANSWERS, _RECORDS = b"1", b"2", b"3"
"""The ids of the subscriptions."""


class _Ack(msgspec.Struct):
    seq: Lsn = Lsn(0)
    error: object = None


_decode_ack: Final = msgspec.json.Decoder(_Ack).decode


class _Client(PeerConnection):
    """As much of the protocol as requests and a pull consumer need."""

    def __init__(self, name: bytes) -> None:
        super().__init__()
        self._name = name
        self._requests = 0
        self._unread = b""
        self._appends: dict[bytes, OnCommitted] = {}
        self._asked: dict[bytes, asyncio.Future[bytes]] = {}
        self._records = asyncio.Queue[bytes]()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.send(b'CONNECT {"verbose":false}\r\n')
        for inbox in (_ACKS, _ANSWERS, _RECORDS):
            self.send(b"SUB %b%b.* %b\r\n" % (self._name, inbox, inbox))

    def append(self, subject: bytes, body: bytes, on_committed: OnCommitted) -> None:
        self._appends[self._publish(subject, body, _ACKS)] = on_committed

    async def ask(self, method: str, **request: object) -> dict[str, Any]:
        """Call JetStream's API. Raises WorldFailed."""
        reply = self._publish(f"$JS.API.{method}".encode(), json.dumps(request).encode(), _ANSWERS)
        self._asked[reply] = answered = self._loop.create_future()
        if "error" in (answer := json.loads(await asyncio.shield(answered))):
            raise WorldFailed(f"NATS answers {method} with {answer['error']}")
        return answer

    async def pull(self, consumer: str, count: int) -> list[bytes]:
        """The next messages. A server drops requests until it has learnt of a new consumer."""
        subject, found = f"$JS.API.CONSUMER.MSG.NEXT.{consumer}".encode(), list[bytes]()
        while len(found) < count:
            self._publish(subject, b"%d" % (count - len(found)), _RECORDS)
            with suppress(TimeoutError):
                async with asyncio.timeout(RETRY_AFTER_S):
                    while len(found) < count:
                        found.append(await self._records.get())
        return found

    def _publish(self, subject: bytes, body: bytes, inbox: bytes) -> bytes:
        self._requests += 1
        reply = b"%b%b.%d" % (self._name, inbox, self._requests)
        self.send(b"PUB %b %b %d\r\n" % (subject, reply, len(body)), body, b"\r\n")
        return reply

    def data_received(self, data: bytes) -> None:
        data, start = self._unread + data, 0
        while (end := data.find(b"\r\n", start)) >= 0:
            words = data[start:end].split()
            if words[0] == b"MSG":
                first = end + 2
                if (end := first + int(words[-1])) + 2 > len(data):
                    break
                self._take(words[1], words[2], data[first:end])
            elif words[0] == b"PING":
                self.send(b"PONG\r\n")
            start = end + 2
        self._unread = data[start:]

    def _take(self, subject: bytes, inbox: bytes, body: bytes) -> None:
        if on_committed := self._appends.pop(subject, None):
            ack = _decode_ack(body)
            on_committed(AppendFailed(str(ack.error), maybe_written=True) if ack.error else ack.seq)
        elif inbox == _RECORDS and body:  # An empty message is a status.
            self._records.put_nowait(body)
        elif answered := self._asked.pop(subject, None):
            answered.set_result(body)


class _Stream:
    """Implements `world.Log`."""

    def __init__(self, name: str, leader: _Client) -> None:
        self._name = name
        self._subject = name.encode()
        self._leader = leader

    def submit(self, batch: RecordBatch, on_committed: OnCommitted) -> None:
        self._leader.append(self._subject, batch.body, on_committed)

    async def read(self, first: int) -> AsyncIterator[bytes]:
        name, ask = self._name, self._leader.ask
        last = (await ask(f"STREAM.INFO.{name}"))["state"]["last_seq"]
        config = {
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": first,
            "ack_policy": "none",
            "mem_storage": True,
            "inactive_threshold": int(READY_WITHIN_S * 1e9),
        }
        created = await ask(f"CONSUMER.CREATE.{name}", stream_name=name, config=config)
        consumer = f"{name}.{created['name']}"
        for start in range(first, last + 1, READ_MESSAGES_MAX):
            count = min(READ_MESSAGES_MAX, last + 1 - start)
            yield b"".join(await self._leader.pull(consumer, count))
        await ask(f"CONSUMER.DELETE.{consumer}")

    async def trim(self, before: int) -> None:
        await self._leader.ask(f"STREAM.PURGE.{self._name}", seq=before)


class NatsWorld:
    """Implements `world.World`."""

    directory = None

    def __init__(self, version: str, process_ids: list[int], clients: list[_Client]) -> None:
        self.description = f"NATS {version}"
        self.process_ids = process_ids
        self._clients = clients

    async def logs(self, count: int) -> list[_Stream]:
        return [await self._stream(f"log-{number}") for number in range(count)]

    async def _stream(self, name: str) -> _Stream:
        """Create it unless it exists. A cluster without a leader does not answer."""
        while True:
            with suppress(TimeoutError, WorldFailed):
                async with asyncio.timeout(RETRY_AFTER_S):
                    stream = await self._clients[0].ask(
                        f"STREAM.CREATE.{name}", name=name, num_replicas=NODES, storage="file"
                    )
                if leader := stream.get("cluster", {}).get("leader"):
                    return _Stream(name, self._clients[int(leader.removeprefix("node-"))])
            await asyncio.sleep(POLL_S)


@asynccontextmanager
async def nats_world(directory: Path) -> AsyncIterator[NatsWorld]:
    """Three servers for as long as the context lasts."""
    version, ports = version_of(PROGRAM), processes.free_ports(2 * NODES)
    syncs = tuple(map(int, version.split("."))) >= SYNCS_SINCE
    commands = [_command(directory, number, ports, syncs) for number in range(NODES)]
    async with running(commands, directory) as ids:
        with ExitStack() as stack:
            async with asyncio.timeout(READY_WITHIN_S):
                clients = [stack.enter_context(closing(await _connect(p))) for p in ports[:NODES]]
            yield NatsWorld(version if syncs else f"{version}, NO SYNCS", ids, clients)


def _command(directory: Path, number: int, ports: list[int], syncs: bool) -> list[str]:
    name, routes = f"node-{number}", [f"nats://{HOST}:{port}" for port in ports[NODES:]]
    syncing = {"sync_interval": "always"} if syncs else {}
    configuration = {
        "server_name": name,
        "listen": f"{HOST}:{ports[number]}",
        "jetstream": {"store_dir": str(directory / name)} | syncing,
        "cluster": {"name": "bench", "listen": f"{HOST}:{ports[NODES + number]}", "routes": routes},
    }
    file = directory / f"{name}.conf"
    file.write_text(json.dumps(configuration, indent=1, ensure_ascii=False), encoding="utf-8")
    return [PROGRAM, "--config", str(file)]


async def _connect(port: int) -> _Client:
    loop = asyncio.get_running_loop()
    while True:
        with suppress(ConnectionError):
            return (await loop.create_connection(lambda: _Client(b"%d-" % port), HOST, port))[1]
        await asyncio.sleep(POLL_S)
