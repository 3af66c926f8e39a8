"""Where `restate-ingest` resumes when the group's offset in Apache Kafka is lost or wrong."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path
from time import time_ns

import msgspec
import pytest

from restate_node.tools.ingest.producer_epochs import Bookmark, checksum_of
from tests.process.node_processes import run
from tests.process.released import unpack_release
from tests.tools.ingest.apache_kafka import Broker
from tests.tools.ingest.topics import NO_COMMITS, QUICK_COMMITS, WITHIN_S, Topic

pytestmark = [pytest.mark.process, pytest.mark.slow]

LATEST = ("-X", "auto.offset.reset=latest", *QUICK_COMMITS)


def deliver(topic: Topic, end: int, *arguments: str, release: Path | None = None) -> None:
    """Run the program until the sum of the group's offsets is `end`."""
    program = topic.ingest(*QUICK_COMMITS, *arguments, release=release)
    topic.wait(lambda: topic.committed() == end, "the group has no lag")
    topic.stop(program)


def proposal(outcome) -> list[str]:
    """The options in the last line of a program that has stopped at deleted records."""
    line = outcome.err.splitlines()[-1]
    assert outcome.code == 1 and "has deleted unread records" in line
    return line.partition("start once with ")[2].split()


def test_latest_applies_only_at_first(topic: Topic) -> None:
    """Goal: it skips no record that Kafka has. How: the offsets expire, then retention passes
    them, and then `error` meets the same.
    """
    topic.produce(range(10))
    deliver(topic, 10, *LATEST)
    topic.produce(range(10, 30))
    deliver(topic, 30, *LATEST)
    topic.produce(range(30, 50))
    topic.expire_offsets()
    deliver(topic, 50, *LATEST)
    topic.produce(range(50, 80))
    topic.remove_below(30)
    outcome = run(topic.command("-X", "auto.offset.reset=error"))
    assert outcome.code == 1 and "no valid offset" in outcome.err.splitlines()[-1]
    deliver(topic, 80, *LATEST, *proposal(run(topic.command(*LATEST))))
    topic.check_once_and_in_order([n for n in range(10, 80) if n not in range(50, 60, 2)])
    assert "25 to 29" in topic.log.read_text()


def test_retention_overtakes_a_running_program(topic: Topic) -> None:
    """Goal: it stops, even with `latest`. How: the program is frozen while Kafka deletes records.
    The first write answers the fetches that were under way.
    """
    topic.commit(0, 0)
    program = topic.ingest(*LATEST, "-X", "session.timeout.ms=300000")
    topic.produce(range(10))
    topic.check_once_and_in_order(10)
    program.send_signal(signal.SIGSTOP)
    topic.produce(range(10, 20))
    topic.produce(range(20, 40))
    topic.remove_below(15)
    program.send_signal(signal.SIGCONT)
    assert program.wait(WITHIN_S) == 1
    topic.ingest(*LATEST, *proposal(run(topic.command(*LATEST))))
    topic.wait(lambda: all(n in topic.numbers(n % 10) for n in range(30, 40)), "the rest has run")


@pytest.mark.parametrize("event", ["reset", "expiry"])
def test_records_before_the_first_never_run(topic: Topic, event: str) -> None:
    """Goal: a group that began in mid-topic stays there. How: it delivers one key, so most
    partitions of the node do not know the producer.
    """
    topic.produce(range(100))
    topic.commit(50, 50)
    topic.produce([100])
    deliver(topic, 101)
    topic.commit(0, 50) if event == "reset" else topic.expire_offsets()
    topic.produce(range(102, 120, 2))
    topic.ingest()
    topic.check_once_and_in_order(range(100, 120, 2))


def test_the_group_is_ahead_of_the_cluster(topic: Topic) -> None:
    """Goal: the records between run, as after a restore, and a bad one there stops nothing. How:
    move the offsets to the end. Markers at the end are no reason for a warning.
    """
    topic.transact(range(0, 10, 2))
    deliver(topic, 6)
    program = topic.ingest()
    topic.produce([10])
    topic.check_once_and_in_order(range(0, 12, 2))
    topic.stop(program)
    assert "resuming" not in topic.log.read_text()
    topic.produce([1000], has_keys=False)
    topic.produce(range(12, 30, 2))
    topic.commit(17)
    topic.ingest()
    topic.check_once_and_in_order(range(0, 30, 2))
    assert "resuming at the bookmark" in topic.log.read_text()


def test_a_restore_to_the_middle_of_a_round(topic: Topic) -> None:
    """Goal: the rest of the round runs, though the group is ahead. How: the node has only the last
    record of a round.
    """
    topic.produce(range(0, 8, 2))
    key, writer = f"{topic.name}-8", topic.producer()
    writer.produce(topic.name, "8", key, 0, timestamp=(time_ms := time_ns() // 1_000_000))
    assert writer.flush(WITHIN_S) == 0
    topic.produce(range(10, 40, 2))
    bookmark = Bookmark(topic.id(), 0, time_ms, checksum_of(key.encode(), b"8"), 0)
    topic.deliver_directly([8], msgspec.msgpack.encode(bookmark))
    topic.commit(20)
    topic.ingest()
    topic.check_once_and_in_order(range(8, 40, 10))
    # The node's partition of that record would have the earlier ones of its other keys, too.
    topic.wait(lambda: any(n in topic.numbers(n) for n in range(0, 8, 2)), "the round is complete")


def test_records_are_deleted_before_the_first_delivery(topic: Topic) -> None:
    """Goal: it stops, as later. How: another consumer has left the group's offset."""
    topic.produce(range(0, 20, 2))
    topic.commit(2)
    topic.remove_below(5)
    deliver(topic, 10, *proposal(run(topic.command())))
    topic.check_once_and_in_order(range(10, 20, 2))


def test_passed_records_are_deleted(topic: Topic) -> None:
    """Goal: it stops for them, but not for a marker. How: retention reaches the group."""
    topic.transact(range(0, 10, 2))
    deliver(topic, 6)
    topic.remove_below(6)
    topic.produce([10])
    deliver(topic, 7)
    assert "deleted unread" not in topic.log.read_text()
    topic.produce(range(12, 30, 2))
    topic.commit(15)
    topic.remove_below(15)
    left_over = run(topic.command("--new-from", f"{topic.name}/0=6"))
    deliver(topic, 16, *proposal(left_over))
    assert "7 to 14" in topic.log.read_text()


def test_bookmarks_of_the_former_release(topic: Topic, tmp_path: Path) -> None:
    """Goal: they continue without a repeat, or the program proposes the offset. How: 0.7.0 begins
    in mid-topic. A reset follows, an upgrade after a crash, a rollback, and an expiry.
    """
    former = unpack_release(tmp_path, "0.7.0")
    topic.produce(range(0, 100, 2))
    topic.commit(50)
    topic.produce([100])
    deliver(topic, 51, release=former)
    for lose_offset in (lambda: topic.commit(0), topic.expire_offsets):
        lose_offset()
        assert topic.advice() == ["--new-from", f"{topic.name}/0=51"]
    deliver(topic, 51, "--new-from", f"{topic.name}/0=51")
    topic.produce(range(102, 120, 2))
    crashing = topic.ingest(*NO_COMMITS, release=former)
    topic.check_once_and_in_order(range(100, 120, 2))
    crashing.kill()
    for end, release in ((70, None), (80, former)):
        topic.produce(range(2 * end - 20, 2 * end, 2))
        deliver(topic, end, release=release)
    topic.expire_offsets()
    topic.produce(range(160, 180, 2))
    topic.ingest()
    topic.check_once_and_in_order(range(100, 180, 2))


def test_a_marker_takes_the_last_offset(topic: Topic, broker: Broker, tmp_path: Path) -> None:
    """Goal: that is no compaction, and the advice delivers the new records. How: the broker goes
    back to a copy of its disk, and a shorter transaction follows.
    """
    topic.transact(range(0, 10, 2))
    broker.terminate()
    shutil.copytree(broker.data, tmp_path / "copy")
    broker.start().wait_ready()
    topic.transact(range(10, 32, 2))
    deliver(topic, 18)
    broker.kill()
    shutil.rmtree(broker.data)
    shutil.move(tmp_path / "copy", broker.data)
    broker.start().wait_ready()
    topic.transact(range(32, 52, 2))
    topic.transact([52])
    advice = topic.advice()
    assert advice == ["--new-from", f"{topic.name}/0=6"]
    topic.ingest(*advice)
    topic.check_once_and_in_order(range(0, 54, 2))


@pytest.mark.parametrize("ending", ["two markers", "aborted records"])
def test_deleted_markers_are_no_loss(topic: Topic, ending: str) -> None:
    """Goal: no alarm after all was delivered. How: retention empties a quiet partition."""
    first, second = (topic.producer(**{"transactional.id": topic.name + n}) for n in "ab")
    for number, writer in ((0, first), (2, second)):
        writer.init_transactions(WITHIN_S)
        writer.begin_transaction()
        writer.produce(topic.name, str(number), f"{topic.name}-{number}", 0)
        writer.flush(WITHIN_S)
    first.commit_transaction(WITHIN_S)
    (second.commit_transaction if ending == "two markers" else second.abort_transaction)(WITHIN_S)
    deliver(topic, 4)
    topic.remove_below(4)
    topic.produce([4])
    deliver(topic, 5)
    topic.check_once_and_in_order([0, 2, 4] if ending == "two markers" else [0, 4])


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_loss_is_accepted_once(topic: Topic, is_reset: bool) -> None:
    """Goal: later starts need no option, although no record has followed. How: the group may also
    have been reset to the oldest offset already.
    """
    topic.produce([0])
    deliver(topic, 1)
    topic.produce([2, 4, 6])
    topic.remove_below(4)
    if is_reset:
        topic.commit(4)
    program = topic.ingest(*QUICK_COMMITS, *proposal(run(topic.command())))
    topic.produce([1])
    topic.wait(lambda: topic.committed() == 5, "both partitions are open")
    topic.stop(program)
    topic.produce([8])
    deliver(topic, 6)
    topic.check_once_and_in_order([0, 1, 8])
