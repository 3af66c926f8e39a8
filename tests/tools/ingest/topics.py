"""A topic of numbers, `restate-ingest` for it, and the object that keeps its ledger."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import grpc
import restate
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from restate_node.tools.ingest.brokers import BrokerClient
from restate_node.wire.ingestion import PATH
from restate_node.wire.pb import ingestion_pb2 as pb
from tests.access.guarded_node import logged, wait_for_line
from tests.process.node_processes import (
    HOST,
    NodeProcess,
    eventually,
    guarded,
    http,
    run,
)
from tests.tools.ingest.apache_kafka import CLUSTER_ID

PARTITIONS = 2
KEYS = 10
WITHIN_S = 90.0
QUICK_GROUP = ("-X", "session.timeout.ms=6000", "-X", "heartbeat.interval.ms=300")
NO_COMMITS = ("-X", "auto.commit.interval.ms=3600000")
QUICK_COMMITS = ("-X", "auto.commit.interval.ms=100")
NO_PROXY = [("grpc.enable_http_proxy", 0)]
lists = restate.VirtualObject("List")


@lists.handler()
async def append(ctx: restate.ObjectContext, number: int) -> None:
    ctx.set("numbers", [*(await ctx.get("numbers") or []), number])


@lists.handler(kind="shared")
async def read(ctx: restate.ObjectSharedContext, _: int) -> list[int]:
    return await ctx.get("numbers") or []


def start(
    stack: ExitStack, command: Sequence[str], log: Path, release: Path | None
) -> subprocess.Popen[bytes]:
    variables = {"PYTHONPATH": str(release)} if release else {}
    if release and command[0] == "restate-ingest" and (release / "restate_node/ingest").is_dir():
        # Today's script imports another module than that of an old release.
        command = "python", "-P", "-m", "restate_node.ingest", *command[1:]
    with log.open("ab") as output:
        process = subprocess.Popen(guarded(command), stdout=output, stderr=output, env=variables)
    stack.callback(stack.enter_context(process).kill)
    return process


class Topic:
    """A topic of numbers. Its name is also that of its group, and the prefix of its keys."""

    def __init__(
        self, broker: str, node: NodeProcess, directory: Path, stack: ExitStack, copies: int = 1
    ) -> None:
        self.name, self.node, self.log = directory.name, node, directory / "ingest.log"
        self.ingress, self._broker, self._stack = node.ingress, broker, stack
        self.brokers = broker
        """Where the program connects."""
        self._copies = copies
        self.create()

    def administer(self, method: str, *arguments: object) -> None:
        """Call a method of a new admin client, and wait for its results."""
        admin = AdminClient({"bootstrap.servers": self._broker})
        for result in getattr(admin, method)(*arguments).values():
            result.result(WITHIN_S)

    def create(self, partitions: int = PARTITIONS, settings: Mapping[str, str] = {}) -> None:
        new = NewTopic(self.name, partitions, self._copies, config={**settings})
        self.administer("create_topics", [new])
        self.wait(self._described, "the broker knows the topic")

    def _described(self) -> Mapping[str, Any]:
        async def describe() -> Mapping[str, Any]:
            with closing(BrokerClient({"bootstrap.servers": self._broker})) as brokers:
                return await brokers.topics([self.name])

        return asyncio.run(describe())

    def delete(self) -> None:
        self.administer("delete_topics", [self.name])

    def expire_offsets(self) -> None:
        self.administer("delete_consumer_groups", [self.name])

    def remove_below(self, offset: int) -> None:
        """What retention does, in partition 0."""
        self.administer("delete_records", [TopicPartition(self.name, 0, offset)])

    def producer(self, **properties: str) -> Producer:
        return Producer({"bootstrap.servers": self._broker, **properties})

    def deliver_directly(self, numbers: Iterable[int], bookmark: bytes = b"") -> None:
        """Send even numbers to the node as an earlier run would have, from partition 0."""
        start = pb.IngestionStart(
            producer_id=f"kafka/{CLUSTER_ID}/{self.name}/{self.name}/0",
            deduplication_mode=pb.OFFSET_BASED,
            defaults={"service": "List", "handler": "append"},
        )
        requests = [pb.IngestionRequest(start=start)]
        for number in numbers:
            call = {"key": f"{self.name}-{number % KEYS}", "payload": b"%d" % number}
            record = {"offset": number % 1000 // PARTITIONS, "bookmark": bookmark, **call}
            requests.append(pb.IngestionRequest(invocation=record))
        with grpc.insecure_channel(f"{HOST}:{self.node.ingress_port}", NO_PROXY) as channel:
            stream = channel.stream_stream(PATH, pb.IngestionRequest.SerializeToString)
            *_, last = stream(iter(requests), timeout=WITHIN_S)
        assert not pb.IngestionResponse.FromString(last).HasField("error")

    def commit(self, *offsets: int) -> None:
        """Set the group's offsets, from partition 0 on."""
        partitions = [TopicPartition(self.name, *each) for each in enumerate(offsets)]
        with closing(Consumer({"bootstrap.servers": self._broker, "group.id": self.name})) as group:
            group.commit(offsets=partitions, asynchronous=False)

    def id(self) -> int:
        return self._described()[self.name].id

    def advice(self) -> list[str]:
        """Run the program until it stops; the options that its last line names."""
        outcome = run(self.command())
        assert outcome.code == 1, outcome
        return outcome.err.splitlines()[-1].split("start once with ")[1].split()

    def produce(self, numbers: Iterable[int], padding: int = 0, has_keys: bool = True) -> None:
        producer = self.producer(**{"enable.idempotence": "true"})
        for number in numbers:
            key = f"{self.name}-{number % KEYS}" if has_keys else None
            producer.produce(self.name, str(number) + " " * padding, key, number % PARTITIONS)
        assert producer.flush(WITHIN_S) == 0

    def command(self, *arguments: str, handler: str = "append") -> list[str]:
        places = ["--brokers", self.brokers, "--ingress", self.ingress, "--group", self.name]
        route = f"{self.name}=List/{{key}}/{handler}"
        return ["restate-ingest", route, *places, *QUICK_GROUP, *arguments]

    def ingest(self, *arguments: str, release: Path | None = None) -> subprocess.Popen[bytes]:
        return start(self._stack, self.command(*arguments), self.log, release)

    def stop(self, program: subprocess.Popen[bytes]) -> None:
        program.terminate()
        assert program.wait(WITHIN_S) == 0, self.log.read_text()

    def transact(self, numbers: Iterable[int]) -> None:
        """Write even numbers to partition 0. A marker follows them."""
        writer = self.producer(**{"transactional.id": self.name})
        writer.init_transactions(WITHIN_S)
        writer.begin_transaction()
        for number in numbers:
            writer.produce(self.name, str(number), f"{self.name}-{number % KEYS}", 0)
        writer.commit_transaction(WITHIN_S)

    def reload(self, *lines: str) -> None:
        count = len(logged(self.node, "configuration reloaded"))
        self.node.tables = lines
        self.node.write_config()
        self.node.running.send_signal(signal.SIGHUP)
        wait_for_line(self.node, "configuration reloaded", count=count + 1)

    def numbers(self, key: int) -> list[int]:
        url = f"{self.node.ingress}/List/{self.name}-{key}/read"
        status, body = http(url, b"0", WITHIN_S)
        assert status == 200, body
        return json.loads(body)

    def wait(self, condition: Callable[[], object], what: str) -> None:
        try:
            eventually(condition, WITHIN_S, what, [self.node])
        except AssertionError as error:
            error.add_note(f"--- restate-ingest\n{self.log.read_text()}")
            raise

    def check_once_and_in_order(self, numbers: int | Collection[int]) -> None:
        """Exactly these numbers have run, or all below a count."""
        numbers = range(numbers) if isinstance(numbers, int) else numbers
        for key in {number % KEYS for number in numbers}:
            wanted = [number for number in numbers if number % KEYS == key]
            self.wait(lambda key=key, last=wanted[-1]: last in self.numbers(key), "all have run")
            assert self.numbers(key) == wanted

    def committed(self) -> int:
        """The sum of the group's offsets."""
        with closing(Consumer({"bootstrap.servers": self._broker, "group.id": self.name})) as group:
            partitions = [TopicPartition(self.name, number) for number in range(PARTITIONS)]
            return sum(max(0, each.offset) for each in group.committed(partitions, WITHIN_S))

    def is_in_sync(self) -> bool:
        """Whether all partitions of the cluster have all their replicas."""
        topics = self.producer().list_topics(timeout=WITHIN_S).topics.values()
        return all(len(p.isrs) == self._copies for t in topics for p in t.partitions.values())
