"""Producers that send records through the ingestion stream of each node.

All nodes send the same topic at the same time, like the former and the next owner of a Kafka
partition. A stream begins at or before the last acknowledgement, and may disconnect in mid-batch.
Some streams have no deduplication, and send records of their own once.
"""

from __future__ import annotations

import asyncio
from collections.abc import MutableMapping
from dataclasses import dataclass
from typing import Any, Final

from restate_node.node.serving.ingress_api import ingress_api
from restate_node.protocol.ingestion import calls, stream
from restate_node.protocol.partition.commands import ingest
from restate_node.roles.worker.leader import ingestion
from restate_node.runtime.simulated.patching import replaced
from restate_node.sim.history.ingestion import OffsetsCommitted
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.wire.ingestion import HEAD_BYTES, PATH, frame
from restate_node.wire.pb import ingestion_pb2 as pb

PROBABILITY: Final = 0.3
"""The probability that a run with invocations has producers."""
ANONYMOUS_PROBABILITY: Final = 0.2
PAUSE_SECONDS: Final = 0.5
PRODUCER_HEADER: Final = "producer"
SMALL_SIZES: Final = (
    replaced(stream, "BURST_RECORDS", 3),
    replaced(calls, "OFFSETS_PER_BUCKET", 2),
    replaced(ingest, "CHUNK_CALLS_MAX", 2),
    replaced(ingestion, "BACKLOG_BYTES_MAX", 600),
)
"""Small limits, so that a few records make a burst, a backlog of several chunks, or a full
backlog."""
_HEADERS: Final = ((b"content-type", b"application/grpc"),)
_REQUEST: Final = {"type": "http", "http_version": "2", "path": PATH, "headers": _HEADERS}


@dataclass(slots=True)
class Topic:
    """An endless sequence of records. The payload of each is its offset."""

    name: str
    deduplicates: bool = True
    committed_count: int = 0


async def produce(shared: Topic, life: NodeIncarnation, stage: WorkloadContext) -> None:
    """Run the producer of one node, which sends one stream after the other."""
    ingress = ingress_api(life.node)
    while stage.writing:
        topic = shared
        if life.rng.random() < ANONYMOUS_PROBABILITY:
            topic = Topic(f"stream {life.recorder.next_number()}", deduplicates=False)
        call = _ProducerCall(topic, life)
        sending = asyncio.ensure_future(call.send(stage))
        await ingress(dict(_REQUEST), call.input.get, call.take_response)
        sending.cancel()
        await pause(life.rng, PAUSE_SECONDS)


class _ProducerCall:
    """The producer's side of one stream, in messages of ASGI."""

    def __init__(self, topic: Topic, life: NodeIncarnation) -> None:
        self._topic = topic
        self._rng = life.rng
        self._recorder = life.recorder
        self.input: asyncio.Queue[dict[str, Any]] = asyncio.Queue()

    async def send(self, stage: WorkloadContext) -> None:
        """Send a few batches, which fit into the first window. Then half-close or disconnect."""
        rng = self._rng
        self._write(_start(self._topic))
        offset = max(0, self._topic.committed_count - rng.choice((0, 0, 2, 6)))
        for count in rng.choices((1, 2, 6), k=rng.randint(1, 4)):
            if stage.writing:
                self._write(b"".join(map(_record, range(offset, offset + count))))
                offset += count
                await pause(rng, rng.choice((0.002, PAUSE_SECONDS)))
        self.input.put_nowait({"type": rng.choice(("http.request", "http.disconnect"))})

    async def take_response(self, message: MutableMapping[str, Any]) -> None:
        response = pb.IngestionResponse.FromString(message.get("body", b"")[HEAD_BYTES:])
        topic, count = self._topic, response.last_committed + 1
        if response.HasField("last_committed") and count > topic.committed_count:
            topic.committed_count = count
            self._recorder.add(OffsetsCommitted(self._recorder.now(), topic.name, count))

    def _write(self, body: bytes) -> None:
        self.input.put_nowait({"type": "http.request", "body": body, "more_body": True})


def _start(topic: Topic) -> bytes:
    start = pb.IngestionStart(
        producer_id=topic.name,
        deduplication_mode=pb.OFFSET_BASED if topic.deduplicates else pb.DISABLED,
        defaults={
            "service": "Program",
            "handler": "draw",
            "headers": {PRODUCER_HEADER: topic.name},
        },
    )
    return frame(pb.IngestionRequest(start=start))


def _record(offset: int) -> bytes:
    """Encode the record with this offset. Every second record goes to an object."""
    record = pb.IngestionInvocation(offset=offset, payload=b"%d" % offset)
    if offset % 2:
        record.service, record.handler, record.key = "Register", "set", f"ingested-{offset % 5}"
    return frame(pb.IngestionRequest(invocation=record))
