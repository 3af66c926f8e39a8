"""Values that were set by hand outlast an upgrade from the last release. Real processes."""

from __future__ import annotations

import json
import os
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.embedding.embedded_nodes import ROOT, running
from tests.ports import HOST, free_ports
from tests.process.counting_load import CountingLoad
from tests.process.node_processes import NodeProcess, end, eventually
from tests.process.released import unpack_release
from tests.process.test_three_nodes import trio
from tests.process.test_upgrade import await_health, start

pytestmark = [pytest.mark.process, pytest.mark.slow]

CODE = """
import datetime, restate_node

jobs = restate_node.Tasks("Jobs", journal_retention=datetime.timedelta(days=2))

@jobs.task(concurrency=8)
def sync() -> None: ...

@jobs.task(cron="0 3 * * *")
def nightly() -> None: ...

@jobs.task(cron="0 4 * * *")
def report() -> None: ...
"""
BEFORE = {
    "public": "false",
    "idempotency_retention": "7d",
    "journal_retention": "5d",
    "sync.concurrency": "1",
    "nightly.cron": None,
    "report.paused": "true",
}


def admin(node: NodeProcess, method: str, path: str, body: object = None) -> Any:
    headers = {"accept": "application/json"}
    answer = httpx.request(method, node.admin + path, json=body, headers=headers, timeout=60)
    return answer.raise_for_status().json() if answer.content else None


def values(node: NodeProcess) -> dict[str, object]:
    service = admin(node, "GET", "/services/Jobs")
    schedules = {one["target"]: one for one in admin(node, "GET", "/schedules")["schedules"]}
    book = node.ctl_json("metadata", "get", "--key", "rule_book")
    return {
        "public": json.dumps(service["public"]),
        **{
            name: service[name]
            for name in service
            if name in (*BEFORE, "abort_timeout") and "_" in name
        },
        "sync.concurrency": str(book["rules"][0]["limits"]["concurrency"]),
        "nightly.cron": schedules.get("Jobs/nightly", {}).get("cron"),
        "report.paused": json.dumps(schedules["Jobs/report"]["status"] == "paused"),
    }


@pytest.mark.parametrize("order", [(2, 1, 0), (0, 1, 2)], ids=["old controller", "new controller"])
async def test_values_set_by_hand_outlast_an_upgrade(
    tmp_path: Path, order: tuple[int, ...]
) -> None:
    """Goal: no value changes, and an old node that deploys loses none. How: a rolling upgrade under
    load, with workers of the last release.
    """
    old, nodes = unpack_release(tmp_path / "old"), trio(tmp_path)
    addresses = [f"http://{HOST}:{port}" for port in free_ports(3)]
    for node, address in zip(nodes, addresses, strict=True):
        node.keys = [*node.keys, f"workers.bind-port = {address.rpartition(':')[2]}"]
    (tmp_path / "shop.py").write_text(CODE)
    load, (first, second, last) = CountingLoad(nodes, clients=2), (nodes[at] for at in order)

    async def deploy(version: str, package: Path, address: str) -> None:
        flags = "--connect", address, "--version", version
        command = "-m", "restate_node", "worker", "shop:jobs", *flags
        environment = os.environ | {"PYTHONPATH": str(package)}
        started = running(*command, cwd=tmp_path, env=environment)
        await (await workers.enter_async_context(started)).stdout.readuntil(b"serving")

    def upgrade(node: NodeProcess) -> None:
        assert node.terminate().code == 0
        start([node], None)
        await_health(nodes)
        load.wait_for_calls(20)

    def noted() -> dict[str, str | None]:
        shown = admin(first, "GET", "/services/Jobs").get("set_by_hand", {})
        return {name: one["value"] for name, one in shown.items()}

    try:
        async with AsyncExitStack() as workers:
            start(nodes, old)
            await_health(nodes)
            load.start()
            await deploy("v1", old, addresses[order[0]])
            retentions = {"idempotency_retention": "7d", "journal_retention": "5d"}
            admin(last, "PATCH", "/services/Jobs", {"public": False, **retentions})
            rule = {"pattern": "Jobs.sync", "limits": {"concurrency": 1}}
            admin(last, "PUT", "/limits/rules", [rule])
            admin(last, "DELETE", "/schedules/tasks.Jobs.nightly")
            admin(last, "POST", "/schedules/tasks.Jobs.report/pause")

            upgrade(first)
            eventually(lambda: noted() == BEFORE, 60, "the values are noted", nodes)
            admin(first, "PATCH", "/services/Jobs", {"abort_timeout": "1h"})
            wanted = BEFORE | {"abort_timeout": "1h"}
            upgrade(second)
            assert values(last) == wanted

            await deploy("v2", old, addresses[order[2]])
            assert noted() == wanted
            upgrade(last)
            eventually(lambda: values(last) == wanted, 60, "the values apply", nodes)
            await deploy("v3", ROOT, addresses[order[2]])
            assert values(last) == noted() == wanted
            load.stop()
            assert load.counted() == load.called
    finally:
        end(nodes)
