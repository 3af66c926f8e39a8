"""Removing a deployment, in a real browser against a real node."""

from __future__ import annotations

import json
from urllib.request import Request, urlopen

import pytest

from tests.page.shop import WITHIN_S, send
from tests.page.steps import auth, confirm, press, see
from tests.process.node_processes import eventually, http

pytestmark = [pytest.mark.process, pytest.mark.slow]


def _pinned(node):
    query = {"query": "select id from sys_invocation where pinned_deployment_id is not null"}
    headers = {"content-type": "application/json", "accept": "application/json"}
    request = Request(f"{node.admin}/query", json.dumps(query).encode(), headers)
    with urlopen(request, timeout=WITHIN_S) as answer:
        return json.load(answer)["rows"]


def test_a_deployment_that_came_into_use_is_not_removed(page, node):
    """Goal: the dialog acts only on what it has shown. How: a call begins while it is open."""
    auth(page, node, "services")
    press(page, "Remove…")
    see(page, "No unfinished invocation uses it.")
    send(node, "Greeter/linger")
    eventually(lambda: _pinned(node), WITHIN_S, "the call is pinned", [node])
    press(page.get_by_role("dialog"), "Remove")
    see(page, "Nothing was removed")
    press(page, "Close")
    press(page, "Remove…")
    see(page, "1 unfinished invocation cannot continue without it.")
    confirm(page, "Remove")
    assert json.loads(http(f"{node.admin}/deployments")[1]) == {"deployments": []}
