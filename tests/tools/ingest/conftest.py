"""A broker and a node for all tests of a file, and a topic for each test."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.process.node_processes import (
    WITH_SECRET,
    NodeProcess,
    end,
    eventually,
    http,
)
from tests.process.sdk_services import serve_here
from tests.tools.ingest.apache_kafka import Broker
from tests.tools.ingest.topics import WITHIN_S, Topic, lists


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    with Broker(tmp_path_factory.mktemp("broker")).format() as broker:
        yield broker.wait_ready()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    lines = ["default-num-partitions = 4", 'ingress.request-size-limit = "512KiB"']
    node = NodeProcess(tmp_path_factory.mktemp("node"), "n1", lines, variables=WITH_SECRET)
    try:
        node.start().wait_ready()
        deployment = json.dumps({"uri": serve_here(lists)}).encode()
        url = f"{node.admin}/deployments"
        eventually(lambda: http(url, deployment)[0] in (200, 201), WITHIN_S, "registered", [node])
        yield node
    finally:
        end([node])


@pytest.fixture
def topic(broker: Broker, node: NodeProcess, tmp_path: Path) -> Iterator[Topic]:
    with ExitStack() as stack:
        yield Topic(broker.address, node, tmp_path, stack)
