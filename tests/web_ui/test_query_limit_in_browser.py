"""An operator still sees the cluster when the node limits the rate of queries."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from playwright.sync_api import Page

from tests.process.node_processes import http
from tests.web_ui.shop import PEAR, cluster, register, send
from tests.web_ui.steps import auth, see

pytestmark = [pytest.mark.process, pytest.mark.slow]
LIMIT = "admin.query-engine.rate-limiting"


def test_a_view_with_several_queries_loads_under_a_limit(page: Page, tmp_path: Path) -> None:
    """Goal: each query waits for its turn. How: one query a second, and an invocation's view."""
    with cluster(tmp_path, 1, f'{LIMIT}.rate = "1/s"') as [node]:
        register(node)
        auth(page, node, f"invocations/{send(node, 'Cart/ola/add', PEAR)}")
        see(page, "pear")


def test_at_the_limit_the_web_ui_names_it_and_restatectl_works(page: Page, tmp_path: Path) -> None:
    """Goal: no operator is left without a cause. How: use up the one query of an hour."""
    with cluster(tmp_path, 1, f'{LIMIT}.rate = "1/h"') as [node]:
        register(node)
        query = json.dumps({"query": "select 1"}).encode()
        assert [http(f"{node.admin}/query", query)[0] for _ in range(2)] == [200, 429]
        for view in ("invocations", "state", "sql"):
            auth(page, node, view)
            see(page, LIMIT)
        for command in (["doctor"], ["invocations", "list"], ["sql", "select * from nodes"]):
            outcome = node.ctl(*command)
            assert outcome.out and "Rate limited" not in outcome.out + outcome.err
