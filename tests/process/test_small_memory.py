"""A node that may not use all memory of its machine, as in a container."""

from __future__ import annotations

import resource
import sys
from pathlib import Path

import psutil
import pytest

from tests.process.node_processes import NodeProcess, end, http

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux can limit another process"),
]

LIMIT_BYTES = 2 * 1024**3


@pytest.mark.medium
def test_queries_have_a_share_of_the_limit(tmp_path: Path) -> None:
    """Goal: a node and its queries fit into one container. How: limit a node before it looks at
    its memory, send a query, and read the limit of the query's process.
    """
    node = NodeProcess(tmp_path, "small", ["default-num-partitions = 2"]).start()
    try:
        resource.prlimit(node.running.pid, resource.RLIMIT_AS, (LIMIT_BYTES, LIMIT_BYTES))
        node.wait_ready()
        status, answer = http(f"{node.admin}/query", b'{"query": "select 1 as one"}', 60)
        assert status == 200, answer
        [query] = psutil.Process(node.running.pid).children()
        limit_bytes, _ = resource.prlimit(query.pid, resource.RLIMIT_DATA)
        assert 0 < limit_bytes < LIMIT_BYTES // 3
    finally:
        end([node])
