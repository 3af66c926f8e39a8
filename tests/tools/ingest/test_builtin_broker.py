"""The main path of `restate-ingest`, with the broker in librdkafka. It starts in milliseconds."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka import Producer

from tests.process.node_processes import NodeProcess
from tests.tools.ingest.topics import NO_COMMITS, WITHIN_S, Topic

pytestmark = [pytest.mark.medium, pytest.mark.process]

PROGRAM = """
import sys
from restate_node.tools.ingest import brokers, script

async def topics(_, names):
    return dict.fromkeys(names, brokers.Topic(1, frozenset(range(4))))

brokers.BrokerClient.topics = topics
sys.exit(script.main())
"""
"""This broker has no controller, so it cannot describe its topics."""


class AutomaticTopic(Topic):
    def create(self, *_: object) -> None:
        """This broker creates a topic at its first record."""

    def command(self, *arguments: str) -> list[str]:
        return ["python", "-c", PROGRAM, *super().command(*arguments)[1:]]


def test_records_become_calls(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: each record runs once and in order, and its offset is committed. How: 20 records."""
    host = Producer({"test.mock.num.brokers": 1})
    (broker,) = host.list_topics(timeout=WITHIN_S).brokers.values()
    with ExitStack() as stack:
        topic = AutomaticTopic(f"{broker.host}:{broker.port}", node, tmp_path, stack)
        topic.produce(range(20))
        program = topic.ingest(*NO_COMMITS)
        topic.check_once_and_in_order(20)
        topic.stop(program)
        assert topic.committed() == 20
