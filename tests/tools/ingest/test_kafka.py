"""`restate-ingest` between Apache Kafka and a real node, each in its own process."""

from __future__ import annotations

import select
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import grpc
import msgspec
import pytest
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import StreamReset, TrailersReceived

from restate_node.tools.ingest.cluster import STREAMS_MAX
from restate_node.tools.ingest.producer_epochs import Bookmark
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.wire.ingestion import PATH
from restate_node.wire.pb import ingestion_pb2 as pb
from tests.access.guarded_node import token, write_tokens
from tests.process.node_processes import (
    HOST,
    NodeProcess,
    eventually,
    run,
)
from tests.tools.ingest.topics import KEYS, NO_COMMITS, NO_PROXY, QUICK_COMMITS, WITHIN_S, Topic

pytestmark = pytest.mark.process


def relay(listener: socket.socket, port: int, bytes_max: int) -> None:
    """Connect one client with a port. Only the first bytes of the client arrive."""
    with listener.accept()[0] as client, socket.create_connection((HOST, port)) as server:
        while bytes_max:
            source = select.select([server, client], [], [], WITHIN_S)[0][0]
            piece = source.recv(bytes_max)
            assert piece, "the connection has ended early"
            (server if source is client else client).sendall(piece)
            bytes_max -= len(piece) if source is client else 0


@pytest.mark.slow
@pytest.mark.parametrize("commits", [False, True])
def test_killed_in_mid_batch(topic: Topic, commits: bool) -> None:
    """Goal: a crash repeats no uncommitted record, and loses no unacknowledged one. How: the node
    gets 30 records and a half, then kill -9. The records are large, so the consumer also pauses.
    """
    topic.produce(range(120), padding=30_000)
    with socket.create_server((HOST, 0)) as listener:
        topic.ingress = f"http://{HOST}:{listener.getsockname()[1]}"
        first = topic.ingest(*(QUICK_COMMITS if commits else NO_COMMITS))
        listener.settimeout(WITHIN_S)
        relay(listener, topic.node.ingress_port, 920_000)
        topic.wait(lambda: bool(topic.committed()) == commits, "the group's offsets are as planned")
        first.kill()
    topic.wait(lambda: topic.numbers(0) or topic.numbers(1), "a record has run")
    assert topic.committed() <= 30
    topic.ingress = topic.node.ingress
    second = topic.ingest(*NO_COMMITS)
    topic.check_once_and_in_order(120)
    second.terminate()
    assert second.wait(WITHIN_S) == 0
    assert topic.committed() > 30


@pytest.mark.slow
def test_rebalances(topic: Topic) -> None:
    """Goal: exactly once while owners change. How: a member joins; the first freezes until it has
    lost its partition, and wakes; the second leaves.
    """
    topic.produce(range(100))
    first = topic.ingest(*NO_COMMITS)
    topic.check_once_and_in_order(100)
    second = topic.ingest(*NO_COMMITS)
    topic.produce(range(100, 200))
    topic.wait(lambda: topic.log.read_text().count("assigned") >= 4, "both have a partition")
    topic.produce(range(200, 400), padding=30_000)
    first.send_signal(signal.SIGSTOP)
    topic.produce(range(400, 420))
    topic.check_once_and_in_order(420)
    assigned = topic.log.read_text().count("assigned")
    first.send_signal(signal.SIGCONT)
    topic.wait(lambda: topic.log.read_text().count("assigned") >= assigned + 2, "both are members")
    second.terminate()
    assert second.wait(WITHIN_S) == 0
    topic.produce(range(420, 500))
    topic.check_once_and_in_order(500)


@pytest.mark.slow
@pytest.mark.parametrize("stop", [NodeProcess.kill, NodeProcess.terminate])
def test_the_node_restarts(topic: Topic, stop: Callable[[NodeProcess], object]) -> None:
    """Goal: the program reconnects, and commits only what is durable. How: end the node."""
    topic.produce(range(300), padding=30_000)
    topic.ingest(*QUICK_COMMITS)
    topic.wait(lambda: topic.numbers(0), "a record has run")
    stop(topic.node)
    topic.produce(range(300, 600))
    topic.wait(lambda: topic.log.read_text().count("retrying") >= 8, "it has retried")
    assert topic.committed() <= 300
    topic.node.start().wait_ready()
    topic.check_once_and_in_order(600)
    topic.wait(lambda: topic.committed() == 600, "all offsets are committed")


@pytest.mark.slow
@pytest.mark.parametrize("is_running", [True, False])
def test_a_topic_is_created_again(topic: Topic, is_running: bool) -> None:
    """Goal: the records of both topics run once. How: the new topic grows past the old offsets.
    Then the program is killed before it commits, and the next one finds the second series.
    """
    topic.produce(range(10))
    program = topic.ingest(*NO_COMMITS)
    topic.check_once_and_in_order(10)
    if not is_running:
        program.terminate()
        assert program.wait(WITHIN_S) == 0
    topic.delete()
    topic.create()
    topic.produce(range(10, 40))
    if not is_running:
        program = topic.ingest(*NO_COMMITS)
    topic.check_once_and_in_order(40)
    if not is_running:
        program.kill()
        topic.produce(range(40, 50))
        topic.ingest()
        topic.check_once_and_in_order(50)


@pytest.mark.slow
def test_a_log_is_cut(topic: Topic) -> None:
    """Goal: the program stops, and its advice delivers each record once. How: Kafka has kept five
    records and replaced the next. The node has a replaced one, and of the five only those that
    share its partition, as after a crash in mid-round.
    """
    topic.produce(range(10))
    bookmark = Bookmark(topic.id(), 0, time.time_ns() // 1_000_000, 0)
    places = {n: partition_key_of_key(f"{topic.name}-{n}") >> 62 for n in range(0, 10, 2)}
    arrived = [number for number, place in places.items() if place == places[0]]
    assert len(arrived) < len(places)
    topic.deliver_directly([*arrived, 1020], msgspec.msgpack.encode(bookmark))
    topic.produce(range(10, 40))
    advice = topic.advice()
    assert advice == ["--new-from", f"{topic.name}/0=5"]
    topic.ingest(*advice)
    topic.wait(lambda: 39 in topic.numbers(9) and 38 in topic.numbers(8), "all have run")
    ran = sorted(number for key in range(KEYS) for number in topic.numbers(key))
    assert ran == [*range(40), 1020]


@pytest.mark.slow
def test_a_group_of_the_former_release(topic: Topic) -> None:
    """Goal: it continues without repeats, but not on a guess. How: the node has records without
    bookmarks. First the group has no offset, then one below the last record.
    """
    topic.produce(range(30))
    topic.deliver_directly(range(0, 20, 2))
    assert topic.advice() == ["--new-from", f"{topic.name}/0=0"]
    topic.commit(3)
    topic.ingest()
    topic.check_once_and_in_order(30)


@pytest.mark.slow
def test_offsets_without_calls_leave_no_lag(topic: Topic) -> None:
    """Goal: the group reaches the end. How: the last offsets are a record without a key, one that
    is too large for the node, and the marker of a transaction.
    """
    topic.produce(range(10))
    topic.produce([1000], padding=600_000)
    outcome = run(topic.command())
    assert outcome.code == 1 and "partition 0, offset 5: a message is larger" in outcome.err
    topic.produce([1000], has_keys=False)
    writer = topic.producer(**{"transactional.id": topic.name})
    writer.init_transactions(WITHIN_S)
    writer.begin_transaction()
    writer.produce(topic.name, "1000", partition=1)
    writer.commit_transaction(WITHIN_S)
    topic.ingest("--skip-bad-records", *QUICK_COMMITS)
    topic.wait(lambda: topic.committed() == 14, "the group has no lag")
    topic.check_once_and_in_order(10)


@pytest.mark.slow
def test_more_partitions_than_streams(topic: Topic) -> None:
    """Goal: all partitions get a turn, also after they were idle. How: two rounds of records."""
    count = STREAMS_MAX * 2
    topic.delete()
    topic.create(count)
    topic.ingest()
    writer = topic.producer()
    for rounds in (1, 2):
        for partition in range(count):
            writer.produce(topic.name, str(partition), f"{topic.name}-0", partition)
        assert writer.flush(WITHIN_S) == 0
        topic.wait(lambda ran=rounds * count: len(topic.numbers(0)) >= ran, "all have run")
    assert sorted(topic.numbers(0)) == sorted([*range(count)] * 2)
    assert "retrying" not in topic.log.read_text()


@pytest.mark.slow
def test_a_record_without_a_key(topic: Topic) -> None:
    """Goal: only an operator decides to lose a record. How: without the flag, then with it."""
    topic.produce(range(10))
    topic.produce([1000], has_keys=False)
    topic.produce(range(10, 20))
    outcome = run(topic.command())
    assert outcome.code == 1 and "partition 0, offset 5: it has no key" in outcome.err
    topic.ingest("--skip-bad-records")
    topic.check_once_and_in_order(20)


@pytest.mark.slow
def test_mistakes_end_the_program(topic: Topic) -> None:
    """Goal: the last line names the mistake. How: a wrong handler, topic and properties."""
    for command, text in [
        (topic.command(handler="unknown"), "'List/unknown' was not found"),
        (topic.command("missing=List/k/append"), "no topic 'missing'"),
        (topic.command("-X", "colour=red"), "colour"),
        (topic.command("-X", "group.protocol=consumer"), "session.timeout.ms"),
        (topic.command("-X", "enable.auto.offset.store=true"), "remove this property"),
        (topic.command("-X", "auto.offset.reset=error"), "reset the group's offset"),
    ]:
        outcome = run(command)
        assert outcome.code == 1 and "Traceback" not in outcome.err, outcome
        assert text in outcome.err.splitlines()[-1]


@pytest.mark.medium
def test_failed_calls_spare_their_connection(node: NodeProcess) -> None:
    """Goal: streams of one connection are independent. How: one stays open while the node rejects
    others whose client goes on sending.
    """

    def requests() -> Iterator[bytes]:
        yield pb.IngestionRequest(start={}).SerializeToString()
        eventually(lambda: len(codes) == 2, WITHIN_S, "the other calls have ended")

    codes: list[grpc.StatusCode] = []
    with grpc.insecure_channel(f"{HOST}:{node.ingress_port}", NO_PROXY) as channel:
        lasting = channel.stream_stream(PATH)(requests(), timeout=WITHIN_S)
        lasting.initial_metadata()
        for path in ("/grpc.health.v1.Health/Check", PATH):
            call = channel.stream_stream(path)(iter([b"\xff" * 100_000] * 50), timeout=WITHIN_S)
            with suppress(grpc.RpcError):
                list(call)
            codes.append(call.code())
        assert len(list(lasting)) == 1
    assert codes == [grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.OK]


def test_a_client_that_still_sends_keeps_its_status(node: NodeProcess) -> None:
    """Goal: no reset with an error follows the trailers, because grpcio would report it in place of
    the status. How: a client sends more data after each read, until its stream is reset.
    """
    head = {":method": "POST", ":scheme": "http", ":authority": HOST, ":path": "/no/such"}
    client = H2Connection()
    client.initiate_connection()
    client.send_headers(
        1, [*head.items(), ("content-type", "application/grpc"), ("te", "trailers")]
    )
    events = {}
    with socket.create_connection((HOST, node.ingress_port), WITHIN_S) as connection:
        while StreamReset not in events:
            client.send_data(1, b"more")
            connection.sendall(client.data_to_send())
            events |= {type(event): event for event in client.receive_data(connection.recv(4096))}
    assert (b"grpc-status", b"12") in events[TrailersReceived].headers
    assert events[StreamReset].error_code == ErrorCodes.NO_ERROR


@pytest.mark.slow
def test_a_token(topic: Topic, tmp_path: Path) -> None:
    """Goal: it sends a token from a file or a variable, and stops without a good one. How: the node
    requires tokens for the time of this test.
    """
    topic.produce(range(20))
    (tmp_path / "token").write_text(f"{token('invoke')}\r\n")
    topic.reload(write_tokens(tmp_path), 'admin.auth-mode = "off"')
    try:
        for name, said in (("wrong", "RESTATE_AUTH_TOKEN"), ("limited", "role invoke for List")):
            outcome = run(topic.command(), variables={"RESTATE_AUTH_TOKEN": token(name)})
            assert outcome.code == 1 and said in outcome.err.splitlines()[-1], outcome
        topic.ingest("--token-file", str(tmp_path / "token"), *QUICK_COMMITS)
        topic.wait(lambda: topic.committed() == 20, "all are delivered")
    finally:
        topic.reload('ingress.auth-mode = "off"')
    topic.check_once_and_in_order(20)


@pytest.mark.slow
def test_renewed_credentials(topic: Topic, tmp_path: Path) -> None:
    """Goal: it continues with a new token and new properties, and delivers each record once. How:
    replace both files while it runs, once with a misspelt name, and revoke the first token.
    """
    token_file, properties = tmp_path / "token", tmp_path / "properties"
    token_file.write_text("not-known-to-the-node")
    properties.write_text("client.id=first")
    files = "--token-file", str(token_file), "--properties-file", str(properties)
    process = topic.ingest(*files, *QUICK_COMMITS)
    topic.produce(range(20))
    topic.wait(lambda: topic.committed() == 20, "the first are delivered")
    token_file.write_text(token("invoke"))
    topic.reload(write_tokens(tmp_path), 'admin.auth-mode = "off"')
    try:
        topic.produce(range(20, 40))
        topic.wait(lambda: topic.committed() == 40, "the new token is used")
        properties.write_text("sesion.timeout.ms=30000")
        topic.wait(lambda: "sesion.timeout.ms" in topic.log.read_text(), "the mistake is logged")
        properties.write_text("client.id=second")
        topic.wait(lambda: "connecting again" in topic.log.read_text(), "the change is seen")
        topic.produce(range(40, 60))
        topic.wait(lambda: topic.committed() == 60, "the new clients deliver")
    finally:
        topic.reload('ingress.auth-mode = "off"')
    topic.check_once_and_in_order(60)
    process.terminate()
    assert process.wait(WITHIN_S) == 0
