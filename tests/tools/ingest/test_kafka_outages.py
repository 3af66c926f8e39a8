"""`restate-ingest` while brokers of Apache Kafka, its other copies and the node fail."""

from __future__ import annotations

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from threading import Event

import pytest

from tests.process.node_processes import NodeProcess
from tests.process.released import unpack_release
from tests.tools.ingest.apache_kafka import Broker
from tests.tools.ingest.topics import KEYS, PARTITIONS, QUICK_COMMITS, WITHIN_S, Topic

pytestmark = [pytest.mark.process, pytest.mark.slow]

ENDLESS_SESSION = ("-X", "session.timeout.ms=1800000", "-X", "max.poll.interval.ms=1800000")
WRITE_PAUSE_S = 0.1


def test_a_ledger_through_all_failures(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: each record runs once, in the order of its key. How: a writer never pauses. Two copies
    replace an older one. Three brokers restart in turn; a broker, a copy and the node are killed.
    """
    brokers = [Broker(tmp_path / f"broker-{number}", number) for number in (1, 2, 3)]
    is_over = Event()

    def write() -> int:
        writer, numbers = topic.producer(**{"enable.idempotence": "true"}), count()
        while not is_over.wait(WRITE_PAUSE_S):
            number = next(numbers)
            writer.produce(topic.name, str(number), f"{topic.name}-{number % KEYS}", number % 2)
        assert writer.flush(WITHIN_S) == 0
        return next(numbers)

    def progress() -> None:
        for key in range(PARTITIONS):
            before = len(topic.numbers(key))
            topic.wait(lambda key=key, n=before: len(topic.numbers(key)) > n + 1, "records run")

    with ExitStack() as stack:
        for broker in brokers:
            stack.enter_context(broker.format({"min.insync.replicas": 2}, brokers))
        addresses = ",".join(broker.wait_ready().address for broker in brokers)
        topic = Topic(addresses, node, tmp_path, stack, copies=3)
        writing = stack.enter_context(ThreadPoolExecutor()).submit(write)
        stack.callback(is_over.set)
        former = topic.ingest(release=unpack_release(tmp_path))
        progress()
        topic.stop(former)
        first, second = topic.ingest(), topic.ingest()
        progress()
        for stop, broker in [*((Broker.terminate, b) for b in brokers), (Broker.kill, brokers[0])]:
            stop(broker)
            progress()
            broker.start().wait_ready()
            topic.wait(topic.is_in_sync, "all replicas are in sync")
        assert first.poll() is None, topic.log.read_text()
        first.kill()
        progress()
        third = topic.ingest()
        node.kill()
        node.start().wait_ready()
        progress()
        is_over.set()
        topic.check_once_and_in_order(writing.result())
        topic.stop(second)
        topic.stop(third)


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_an_idle_broker_is_lost(node: NodeProcess, tmp_path: Path, fault: signal.Signals) -> None:
    """Goal: the program stays in its group. How: the controller never notices the loss, so half of
    the answers go on naming the lost broker.
    """
    patient = {"broker.session.timeout.ms": 3_600_000}
    with ExitStack() as stack:
        busy = stack.enter_context(Broker(tmp_path / "busy").format(patient)).wait_ready()
        topic = Topic(busy.address, node, tmp_path, stack)
        topic.ingest()
        topic.produce(range(10))
        topic.check_once_and_in_order(10)
        writer = topic.producer()
        writer.list_topics(topic.name, WITHIN_S)
        idle = stack.enter_context(Broker(tmp_path / "idle", 2).format(patient, [busy]))
        idle.wait_ready()
        for number in range(10, 40):
            if number == 20:
                idle.running.send_signal(fault)
            writer.produce(topic.name, str(number), f"{topic.name}-{number % KEYS}", number % 2)
            topic.wait(lambda n=number: n in topic.numbers(n % KEYS), "the record has run")
        assert writer.flush(WITHIN_S) == 0
        topic.check_once_and_in_order(40)
        assert "joining the group again" not in topic.log.read_text()


def test_a_slow_coordinator(topic: Topic, broker: Broker) -> None:
    """Goal: a question that times out does not abort the process. How: the node is frozen until
    the broker is, so the questions after the assignment get no answer.
    """
    topic.produce(range(10))
    first = topic.ingest()
    topic.check_once_and_in_order(10)
    topic.stop(first)
    topic.node.running.send_signal(signal.SIGSTOP)
    try:
        program = topic.ingest()
        topic.wait(lambda: topic.log.read_text().count("assigned") == 4, "it has partitions")
        broker.running.send_signal(signal.SIGSTOP)
        topic.node.running.send_signal(signal.SIGCONT)
        topic.wait(lambda: "joining the group again" in topic.log.read_text(), "it has given up")
    finally:
        topic.node.running.send_signal(signal.SIGCONT)
        broker.running.send_signal(signal.SIGCONT)
    topic.produce(range(10, 20))
    topic.check_once_and_in_order(20)
    topic.stop(program)


def test_all_brokers_are_down(topic: Topic, broker: Broker) -> None:
    """Goal: records run while the group still waits for its former member. How: the session of
    that member lasts half an hour.
    """
    program = topic.ingest(*ENDLESS_SESSION, *QUICK_COMMITS)
    topic.produce(range(10))
    topic.wait(lambda: topic.committed() == 10, "the group has offsets")
    broker.kill()
    try:
        topic.wait(lambda: "joining the group again" in topic.log.read_text(), "it has left")
    finally:
        broker.start().wait_ready()
    topic.produce(range(10, 20))
    topic.check_once_and_in_order(20)
    topic.stop(program)


def test_a_static_member_is_replaced(topic: Topic) -> None:
    """Goal: the fenced copy exits, and does not idle. How: a second copy takes its id."""
    first = topic.ingest("-X", "group.instance.id=one")
    topic.produce(range(10))
    topic.check_once_and_in_order(10)
    topic.ingest("-X", "group.instance.id=one")
    assert first.wait(WITHIN_S) == 1 and "fenced" in topic.log.read_text()
    topic.produce(range(10, 20))
    topic.check_once_and_in_order(20)


def test_a_file_is_renewed_during_an_outage(topic: Topic, broker: Broker, tmp_path: Path) -> None:
    """Goal: only the first start needs a broker. How: the new clients time out once."""
    (file := tmp_path / "properties").write_text("client.id=first")
    topic.ingest("--properties-file", str(file))
    topic.produce(range(10))
    topic.check_once_and_in_order(10)
    broker.kill()
    try:
        file.write_text("client.id=second")
        retried = re.compile("connecting again.*joining the group again", re.DOTALL)
        topic.wait(lambda: retried.search(topic.log.read_text()), "it has found no broker")
    finally:
        broker.start().wait_ready()
    topic.produce(range(10, 20))
    topic.check_once_and_in_order(20)


@pytest.mark.parametrize(
    ("records", "size", "codec"),
    [
        (700_000, 1, "none"),
        (200_000, 500, "none"),
        (300, 900_000, "none"),
        (10, 30_000_000, "none"),
        (1_200_000, 1, "zstd"),
        (4_000, 100_000, "gzip"),
    ],
)
def test_memory_with_a_frozen_node(topic: Topic, records: int, size: int, codec: str) -> None:
    """Goal: the program stays under 250 MiB. How: Kafka has much more than the program may hold.
    The program is frozen meanwhile, so its fetches are full. Read the peak once it has settled.
    """
    topic.delete()
    topic.create(6, {"max.message.bytes": "40000000"})
    program = topic.ingest(*QUICK_COMMITS, *ENDLESS_SESSION)
    topic.produce(range(10))
    topic.wait(lambda: topic.committed() == 10, "the partitions are open")
    peaks: list[int] = []

    def has_settled() -> bool:
        status = Path(f"/proc/{program.pid}/status").read_text()
        peaks.append(int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) >> 10)
        return peaks[-100:].count(peaks[-1]) == 100

    topic.node.running.send_signal(signal.SIGSTOP)
    try:
        program.send_signal(signal.SIGSTOP)
        limits = {"queue.buffering.max.messages": "0", "message.max.bytes": "40000000"}
        writer, value = topic.producer(**limits, **{"compression.type": codec}), b"1".ljust(size)
        for number in range(records):
            writer.produce(topic.name, value, str(number % 1000))
        assert writer.flush(WITHIN_S) == 0
        program.send_signal(signal.SIGCONT)
        topic.wait(has_settled, "the memory has settled")
        assert program.poll() is None, topic.log.read_text()
    finally:
        program.kill()
        topic.node.running.send_signal(signal.SIGCONT)
    print(f"peak: {peaks[-1]} MiB")
    assert peaks[-1] < 250
