"""`python -m benchmarks.ingestion`: how fast one node accepts and runs the records of a stream.

    accepted    until the last acknowledgement; most records are in backlogs then
    sustained   until the handler has run for the last record

The handler returns fixed bytes, and runs in the process of the benchmark.

The client `frames` speaks HTTP/2 itself and sends many records in one write, as clients in Java or
Go do. `grpcio` is the client of `restate-ingest`, which is slower than the node.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from time import perf_counter
from urllib.request import urlopen

from h2.connection import H2Connection
from h2.events import DataReceived
from rich.table import Table

from benchmarks.append.cluster_files import HOST, Place
from benchmarks.append.report import print_table
from benchmarks.append.world import WorldFailed
from benchmarks.calls.local_nodes import PARTITIONS, local_nodes
from benchmarks.calls.sleeping_service import SERVICE
from benchmarks.common.host import host_facts
from benchmarks.common.measurement import MEGABYTE
from benchmarks.common.processes import processor_seconds, resident_bytes
from benchmarks.common.workplace import workplace
from restate_node.runtime.real.loop import run
from restate_node.runtime.task_center import task_group
from restate_node.runtime.watch import Watch
from restate_node.tools.ingest.cluster import IngressConnections, open_channel
from restate_node.tools.ingest.producer import Producer
from restate_node.types.messages.ingestion import FIRST_WINDOW_BYTES
from restate_node.types.monitoring.metrics import ATTEMPTS
from restate_node.wire.ingestion import HEAD_BYTES, PATH, frame
from restate_node.wire.pb import ingestion_pb2 as pb

STREAM = 1
SCRAPE_PAUSE_S = 1.0
STALL_S = 60.0
RECORDS_PER_S_MIN = 50
START = pb.IngestionStart(
    producer_id="benchmark",
    deduplication_mode=pb.OFFSET_BASED,
    defaults=pb.IngestionDefaults(service=SERVICE, handler="nap"),
)


class FrameClient:
    """One stream on a connection of its own; only bytes go in and out."""

    def __init__(self, records: Sequence[pb.IngestionInvocation]) -> None:
        self._records = deque(records)
        self._window_bytes = FIRST_WINDOW_BYTES
        self._output = bytearray(frame(pb.IngestionRequest(start=START)))
        self._input = bytearray()
        self._http = H2Connection()
        self._http.initiate_connection()
        target = {":method": "POST", ":scheme": "http", ":authority": HOST, ":path": PATH}
        self._http.send_headers(STREAM, [*target.items(), ("content-type", "application/grpc")])
        self.committed = -1

    def output(self) -> bytes:
        """All that the windows of the stream and of HTTP/2 allow."""
        while self._records and self._window_bytes > 0:
            record = self._records.popleft()
            self._window_bytes -= record.ByteSize()
            self._output += frame(pb.IngestionRequest(invocation=record))
        http, frame_bytes = self._http, self._http.max_outbound_frame_size
        while size := min(len(self._output), http.local_flow_control_window(STREAM), frame_bytes):
            http.send_data(STREAM, bytes(self._output[:size]))
            del self._output[:size]
        return http.data_to_send()

    def input(self, data: bytes) -> None:
        """Raises WorldFailed."""
        if not data:
            raise WorldFailed("the node closed the connection")
        for event in self._http.receive_data(data):
            if isinstance(event, DataReceived):
                self._http.acknowledge_received_data(event.flow_controlled_length, STREAM)
                self._input += event.data
        while len(self._input) >= (end := HEAD_BYTES + int.from_bytes(self._input[1:HEAD_BYTES])):
            response = pb.IngestionResponse.FromString(bytes(self._input[HEAD_BYTES:end]))
            del self._input[:end]
            if response.HasField("error"):
                raise WorldFailed(response.error.message)
            self._window_bytes += response.window_update.increment_bytes
            self.committed = response.last_committed


async def push_frames(port: int, records: Sequence[pb.IngestionInvocation]) -> None:
    """Returns when all records are acknowledged."""
    client = FrameClient(records)
    reader, writer = await asyncio.open_connection(HOST, port)
    with closing(writer):
        while client.committed < records[-1].offset:
            writer.write(client.output())
            client.input(await reader.read(65536))


async def push_grpcio(port: int, records: Sequence[pb.IngestionInvocation]) -> None:
    """Returns when all records are acknowledged."""
    committed = Watch(-1)
    async with open_channel(f"http://{HOST}:{port}") as channel, task_group() as group:
        producer = Producer(IngressConnections([channel]), START, committed.set)
        for record in records:
            producer.send(record)
        running = group.create_task(producer.run())
        await committed.until(lambda end: end > records[-1].offset)
        running.cancel()


CLIENTS = {"frames": push_frames, "grpcio": push_grpcio}


async def measure(arguments: argparse.Namespace, directory: Path) -> dict[str, float]:
    """The figures, by name."""
    count, payload = arguments.records, bytes(arguments.size)
    records = [pb.IngestionInvocation(offset=offset, payload=payload) for offset in range(count)]
    for record in records if arguments.keys else ():
        record.idempotency_key = str(record.offset)
    async with local_nodes(directory, 1, arguments.partitions) as nodes:
        (place,), (process,) = nodes.places, nodes.process_ids
        earlier = await asyncio.to_thread(completed_count, place)
        used_s, began_s = processor_seconds([process]), perf_counter()

        def so_far(phase: str) -> dict[str, float]:
            used_us = (processor_seconds([process]) - used_s) * 1e6
            return {
                f"{phase}: records per second": count / (perf_counter() - began_s),
                f"{phase}: processor time of the node per record, µs": used_us / count,
                f"{phase}: memory of the node, MB": resident_bytes(process) / MEGABYTE,
            }

        await CLIENTS[arguments.client](place.ingress_port, records)
        accepted = so_far("accepted")
        completed = await asyncio.to_thread(completed_count, place)
        accepted["accepted: records that have run"] = completed - earlier
        async with asyncio.timeout(STALL_S + count / RECORDS_PER_S_MIN):
            while completed < earlier + count:
                await asyncio.sleep(SCRAPE_PAUSE_S)
                completed = await asyncio.to_thread(completed_count, place)
        return accepted | so_far("sustained")


def completed_count(place: Place) -> float:
    """How many attempts the node has completed."""
    with urlopen(f"{place.address}metrics", timeout=STALL_S) as answer:
        lines = answer.read().decode().splitlines()
    attempts = [line for line in lines if line.startswith(ATTEMPTS.name)]
    return sum(float(line.split()[-1]) for line in attempts if '"completed"' in line)


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = _parser()
    arguments = parser.parse_args(argv)
    if min(arguments.records, arguments.size, arguments.partitions) < 1:
        parser.error("numbers must be at least 1")
    try:
        with workplace("ingestion", arguments.directory, keep=arguments.keep) as directory:
            figures = run(measure(arguments, directory))
    except WorldFailed as error:
        print(f"ingestion benchmark: {error}", file=sys.stderr)
        return 1
    if arguments.json:
        print(json.dumps({"host": host_facts(), **figures}, indent=2, ensure_ascii=False))
        return 0
    caption = " · ".join(host_facts().values())
    table = Table("figure", "measured", title="ingestion on one node", caption=caption)
    for name, value in figures.items():
        table.add_row(name, f"{value:,.0f}")
    print_table(table)
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.ingestion",
        description="One node is started on this machine and removed afterwards.",
    )
    add = parser.add_argument
    add("--records", type=int, default=100_000, help="how many (100000)")
    add("--size", type=int, default=128, help="bytes of a payload (128)")
    add("--keys", action="store_true", help="idempotency keys, which scatter the records")
    add("--partitions", type=int, default=PARTITIONS, help=f"of the node ({PARTITIONS})")
    add("--client", choices=CLIENTS, default="frames", help="how records are sent (frames)")
    add("--directory", type=Path, help="where the node keeps its data (a temporary one)")
    add("--keep", action="store_true", help="do not remove that directory")
    add("--json", action="store_true", help="print JSON instead of a table")
    return parser


if __name__ == "__main__":
    sys.exit(main())
