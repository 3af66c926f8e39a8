"""Ingestion streams on whole simulated nodes, with handlers of the SDK."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import pytest
import restate as sdk

from restate_node.node.serving.ingress_api import ingress_api
from restate_node.protocol.ingestion import stream as rules
from restate_node.protocol.partition.commands import ingest
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.roles.worker.leader import ingestion as leader
from restate_node.testing import Cluster
from restate_node.types.messages.grpc_status import StatusCode
from restate_node.types.monitoring.metrics import INGESTION_BACKLOG, INGESTION_DUPLICATES
from restate_node.wire.ingestion import LAST_RECORDS_PATH, PATH, frame
from restate_node.wire.pb import ingestion_pb2 as pb
from tests.waiting import until

KEYS = "abc"
lists = sdk.VirtualObject("List")
plain = sdk.Service("Plain")


@lists.handler()
async def append(ctx: sdk.ObjectContext, number: int) -> None:
    ctx.set("numbers", [*(await ctx.get("numbers") or []), number])


@plain.handler()
async def take(ctx: sdk.Context, number: int) -> None:
    """Its invocations are counted."""


APP = sdk.app([lists, plain])


class Stream:
    """A producer that calls the ingress application of a node."""

    def __init__(self, cluster: Cluster, name: str = "n1", producer: str = "p") -> None:
        machine = cluster._machines.find(name)
        assert machine.node is not None and machine.incarnation is not None
        self.node, self.ingress = machine.node, ingress_api(machine.node)
        self.input: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self.responses: list[pb.IngestionResponse] = []
        self.status: int | None = None
        self._spawn = partial(cluster._machines.processes.spawn, machine.incarnation)
        self.task = self.call(PATH, self.input.get, self._take)
        start = {"producer_id": producer, "deduplication_mode": int(bool(producer))}
        self.write(frame(pb.IngestionRequest(start=start)))

    def call(self, path: str, receive: Any, send: Any) -> asyncio.Task[None]:
        headers = [(b"content-type", b"application/grpc")]
        scope = {"type": "http", "http_version": "2", "path": path, "headers": headers}
        return self._spawn(self.ingress(scope, receive, send), "stream")

    async def _take(self, message: Any) -> None:
        if message.get("body"):
            self.responses.append(pb.IngestionResponse.FromString(message["body"][5:]))
        if message["type"] == "http.response.trailers":
            self.status = int(dict(message["headers"])[b"grpc-status"])

    def write(self, body: bytes, more: bool = True) -> None:
        self.input.put_nowait({"type": "http.request", "body": body, "more_body": more})

    def send(self, offsets: Iterable[int], **fields: Any) -> None:
        self.write(b"".join(record(offset, **fields) for offset in offsets))

    @property
    def committed(self) -> int:
        known = [one.last_committed for one in self.responses if one.HasField("last_committed")]
        return max(known, default=-1)

    async def close(self) -> tuple[int | None, int]:
        self.write(b"", more=False)
        await until(self.task.done)
        return self.status, self.committed


def record(offset: int, **fields: Any) -> bytes:
    """Three of four records go to lists, and the fourth has no key."""
    target = {"service": "Plain", "handler": "take"}
    if offset % 4 < len(KEYS):
        target = {"service": "List", "handler": "append", "key": KEYS[offset % 4]}
    call = {"offset": offset, "payload": b"%d" % offset, **target, **fields}
    return frame(pb.IngestionRequest(invocation=call))


async def check_once_and_in_order(cluster: Cluster, count: int) -> None:
    async with asyncio.timeout(60):
        statuses: list[str] = []
        while statuses.count("completed") < count:
            await asyncio.sleep(0.5)
            statuses = [one.status for one in await cluster.invocations()]
    assert len(await cluster.invocations()) == count
    for first, key in enumerate(KEYS):
        assert await cluster.state("List", key) == {"numbers": list(range(first, count, 4))}


@pytest.fixture(autouse=True)
def small_bursts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A few records are enough for a backlog of several chunks."""
    monkeypatch.setattr(rules, "BURST_RECORDS", 8)
    monkeypatch.setattr(ingest, "CHUNK_CALLS_MAX", 4)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.restate(app=APP, nodes=3)
@pytest.mark.parametrize("after_s", [0.0005, 0.002, 0.01])
async def test_two_streams_while_the_leader_dies(restate: Cluster, after_s: float) -> None:
    """Goal: exactly once, in order. How: two nodes get the same records in different batches. One
    of them leads, and is killed in mid-round. After its restart it gets everything again.
    """
    victim = restate.leader("a")
    other = next(name for name in restate.nodes if name != victim)
    doomed, surviving = Stream(restate, victim), Stream(restate, other)
    doomed.send(range(25))
    surviving.send(range(6))
    await asyncio.sleep(after_s)
    surviving.send(range(6, 36))
    restate.kill(victim)
    assert await surviving.close() == (StatusCode.OK, 35)
    await restate.start(victim)
    again = Stream(restate, victim)
    again.send(range(40))
    assert await again.close() == (StatusCode.OK, 39)
    await check_once_and_in_order(restate, 40)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.restate(app=APP, nodes=3)
@pytest.mark.parametrize("after_s", [0.001, 0.003])
async def test_a_leader_is_cut_off(restate: Cluster, after_s: float) -> None:
    """Goal: repeated batches count once, even without a producer id. How: split the network."""
    victim = restate.leader("a")
    others = [name for name in restate.nodes if name != victim]
    stream = Stream(restate, others[0], producer="")
    stream.send(range(8))
    await asyncio.sleep(after_s)
    restate.partition([victim], others)
    stream.send(range(8, 12))
    await until(lambda: stream.committed == 11)
    restate.heal()
    stream.send(range(12, 16))
    assert await stream.close() == (StatusCode.OK, 15)
    await check_once_and_in_order(restate, 16)


@pytest.mark.restate(app=APP)
async def test_a_backlog_survives_a_crash(restate: Cluster) -> None:
    """Goal: acknowledged means durable, and small batches do not overtake. How: kill the node."""
    stream = Stream(restate)
    stream.send(range(30))
    await until(lambda: stream.committed == 29)
    stream.send(range(30, 34))
    await until(lambda: stream.committed == 33)
    assert await restate.invocations() == []
    readings = dict(one for read in stream.node.ports.meters.readers for one in read())
    assert readings[INGESTION_BACKLOG] == 34
    restate.kill("n1")
    await restate.start("n1")
    await check_once_and_in_order(restate, 34)


@pytest.mark.restate(app=APP)
async def test_a_full_backlog_holds_its_producer(
    restate: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: backlogs are bounded, each by itself. How: the invoker has no room for a while."""
    with monkeypatch.context() as patch:
        patch.setattr(leader, "QUEUED_RUNS_MAX", 0)
        patch.setattr(leader, "BACKLOG_BYTES_MAX", 1)
        stream, other = Stream(restate), Stream(restate, producer="other")
        stream.send(range(3))
        await until(lambda: stream.committed == 2)
        stream.send(range(4, 8))
        other.send([3])
        await asyncio.sleep(3)
        assert (stream.committed, other.committed, await restate.invocations()) == (2, 3, [])
    await check_once_and_in_order(restate, 8)


async def last_records(stream: Stream, body: bytes) -> tuple[int, list[tuple[str, int, bytes]]]:
    """The status and the records of a call to the ingress of the stream."""
    sent: list[Any] = []
    received: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    received.put_nowait({"type": "http.request", "body": body})

    async def send(message: Any) -> None:
        sent.append(message)

    await stream.call(LAST_RECORDS_PATH, received.get, send)
    response = pb.LastRecordsResponse.FromString(sent[1].get("body", b"")[5:])
    records = [(one.producer_id, one.offset, one.bookmark) for one in response.records]
    return int(dict(sent[-1]["headers"])[b"grpc-status"]), records


@pytest.mark.restate(app=APP, nodes=3)
async def test_the_cluster_knows_the_last_record(restate: Cluster) -> None:
    """Goal: the bookmark belongs to the highest offset, in any partition. How: ask after new
    records, after duplicates, after a failover, and after a record without a bookmark.
    """
    victim = restate.leader("c")
    stream = Stream(restate, next(name for name in restate.nodes if name != victim))
    question = frame(pb.LastRecordsRequest(producer_ids=["p", "unknown"]))
    stream.write(b"".join(record(offset, bookmark=b"m%d" % offset) for offset in range(7)))
    await until(lambda: stream.committed == 6)
    assert await last_records(stream, question) == (StatusCode.OK, [("p", 6, b"m6")])
    again = Stream(restate)
    again.send(range(7), bookmark=b"again")
    assert await again.close() == (StatusCode.OK, 6)
    restate.kill(victim)
    assert await last_records(stream, question) == (StatusCode.OK, [("p", 6, b"m6")])
    stream.send([10])
    await until(lambda: stream.committed == 10)
    assert await last_records(stream, question) == (StatusCode.OK, [("p", 10, b"")])
    too_many = frame(pb.LastRecordsRequest(producer_ids=["p"] * 1001))
    for body in (b"", question[:-1], question * 2, too_many):
        assert await last_records(stream, body) == (StatusCode.INVALID_ARGUMENT, [])
    stream.send([11], bookmark=b"m" * 257)
    assert await stream.close() == (StatusCode.OK, 10)
    assert "bookmark is larger" in stream.responses[-1].error.message


@pytest.mark.restate(app=APP)
async def test_duplicates_are_counted(restate: Cluster) -> None:
    """Goal: operators see dropped records. How: a second stream repeats five of eight."""
    for count in (5, 8):
        stream = Stream(restate)
        stream.send(range(count))
        await stream.close()
    await check_once_and_in_order(restate, 8)
    assert stream.node.ports.meters.counts[INGESTION_DUPLICATES] == 5


@pytest.mark.restate(app=APP)
async def test_a_busy_service_holds_up_no_other_backlog(
    restate: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: only its own records wait. How: many runs of one service seem to wait everywhere."""
    with monkeypatch.context() as patch:
        patch.setattr(Invoker, "queued_count", lambda _, service: 9999 * (service == "List"))
        busy, other = Stream(restate, producer="a"), Stream(restate, producer="b")
        busy.send(range(3))
        await until(lambda: busy.committed == 2)
        other.send([3])
        await asyncio.sleep(3)
        assert [one.status for one in await restate.invocations()] == ["completed"]
    await check_once_and_in_order(restate, 4)


@pytest.mark.restate(app=APP)
async def test_an_error_says_where_to_continue(restate: Cluster) -> None:
    """Goal: all before a bad record runs, and nothing behind it. How: one piece has all three."""
    stream = Stream(restate)
    stream.write(b"".join([*map(record, range(4)), record(4, handler="unknown"), record(5)]))
    assert await stream.close() == (StatusCode.OK, 3)
    error = stream.responses[-1].error
    assert (error.kind, error.invocation_offset) == (pb.ERROR_KIND_NOT_FOUND, 4)
    await check_once_and_in_order(restate, 4)


@pytest.mark.restate(app=APP)
@pytest.mark.parametrize(
    ("end", "status", "text"),
    [
        (lambda stream: None, StatusCode.OK, "did not arrive"),
        (lambda stream: stream.write(b"", more=False), StatusCode.OK, "within a message"),
        (lambda stream: stream.ingress.begin_stop(), StatusCode.UNAVAILABLE, "stopping"),
        (lambda stream: stream.input.put_nowait({"type": "http.disconnect"}), None, ""),
    ],
)
async def test_memory_is_counted_and_returned(
    restate: Cluster, end: Callable[[Stream], None], status: int | None, text: str
) -> None:
    """Goal: no stream keeps memory. How: a large record, then each end within a second one."""
    stream, large = Stream(restate), b"1" + b" " * 200_000
    stream.send([0], payload=large)
    await until(lambda: stream.committed == 0 and not stream.node.memory.taken_bytes, within_s=100)
    stream.write(record(1, payload=large)[:-1])
    await until(lambda: stream.node.memory.taken_bytes > len(large), within_s=100)
    end(stream)
    await until(lambda: stream.task.done() and not stream.node.memory.taken_bytes, within_s=100)
    assert (stream.task.result(), stream.status) == (None, status)
    assert text in stream.responses[-1].error.message
