"""Many failures make one message, and one command puts them right: the manual's recipe, with three
real nodes, of which a leader is killed.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest

from tests.manual.test_failures_page import PAGE
from tests.ports import free_ports
from tests.process.node_processes import HOST, NodeProcess, eventually, guarded, http
from tests.web_ui import shop

pytestmark = [pytest.mark.process, pytest.mark.slow]

WITHIN_S = 900
CLIENTS = 16
RECIPE = PAGE.split("cat > shop.py <<'END'\n")[1].split("\nEND\n")[0]
LEADS = re.compile(r"^restate_num_active_partition_leaders\S* [1-9]", re.MULTILINE)
EVENTS = "target_service_name = 'Alerts' and target_handler_name = 'failed'"


@contextmanager
def recipe(directory: Path) -> Iterator[str]:
    """The address of the manual's service. It prints to shop.log."""
    (directory / "shop.py").write_text(RECIPE, "utf-8")
    address = f"{HOST}:{free_ports(1)[0]}"
    command = guarded(["hypercorn", "--workers", "0", "--bind", address, "shop:app"])
    with (directory / "shop.log").open("wb") as log:
        service = subprocess.Popen(command, cwd=directory, stdout=log)
    try:
        yield f"http://{address}"
    finally:
        service.kill()
        service.wait()


def send(node: NodeProcess, number: int) -> str:
    """The id of an invoice. The idempotency key makes it safe to ask again."""
    headers = {**shop.JSON, "idempotency-key": str(number)}
    request = Request(f"{node.ingress}/Invoice/collect/send", f'"c{number}"'.encode(), headers)

    def accepted() -> str:
        try:
            with urlopen(request, timeout=shop.WITHIN_S) as answer:
                return json.load(answer)["invocationId"]
        except OSError:
            return ""

    return eventually(accepted, WITHIN_S, f"invoice {number} is accepted", [node])


def rows(node: NodeProcess, columns: str, condition: str) -> list[dict[str, Any]]:
    body = json.dumps({"query": f"select {columns} from sys_invocation where {condition}"})
    request = Request(f"{node.admin}/query", body.encode(), shop.JSON)
    with urlopen(request, timeout=WITHIN_S) as answer:
        return json.load(answer)["rows"]


def restart_all(node: NodeProcess) -> Any:
    command = ["restatectl", "--address", node.address, "--yes", "--json"]
    command += ["invocations", "restart", "--service", "Invoice"]
    done = subprocess.run(guarded(command), capture_output=True, text=True, timeout=WITHIN_S)
    assert done.returncode == 0, done
    return json.loads(done.stdout)


def leader_beside(entry: NodeProcess, nodes: list[NodeProcess]) -> NodeProcess | None:
    """Another node that leads a partition."""
    others = [node for node in nodes if node is not entry]
    led = (node for node in others if LEADS.search(http(f"{node.address}metrics")[1].decode()))
    return next(led, None)


@pytest.mark.parametrize("count", [200, 10_000])
def test_one_message_and_one_command(tmp_path: Path, count: int) -> None:
    """Goal: one event for each failure, one message for all, and one restart of each."""

    def printed(pattern: str) -> list[str]:
        return re.findall(pattern, (tmp_path / "shop.log").read_text("utf-8"))

    (tmp_path / "outage").touch()
    with recipe(tmp_path) as address, shop.cluster(tmp_path, 3, partitions=6) as nodes:
        entry = nodes[0]
        shop.register(entry, address)
        victim = eventually(
            lambda: leader_beside(entry, nodes), shop.WITHIN_S, "leaders spread", nodes
        )
        failed = set[str]()
        with ThreadPoolExecutor(CLIENTS) as clients:
            for invocation in clients.map(lambda number: send(entry, number), range(count)):
                failed.add(invocation)
                if len(failed) == count // 2:
                    victim.kill()
        messages = eventually(lambda: printed(r"ALERT: (\d+)"), WITHIN_S, "a message", nodes)
        assert messages == [str(count)]
        events = rows(entry, "invoked_by_id", EVENTS)
        assert Counter(event["invoked_by_id"] for event in events) == Counter(failed)

        (tmp_path / "outage").unlink()
        assert restart_all(entry)["restarts"].keys() == failed
        eventually(lambda: len(set(printed(r"charged (c\d+)"))) == count, WITHIN_S, "all charged")
        assert restart_all(entry)["matched"] == 0
        new = rows(entry, "restarted_from", "restarted_from is not null")
        assert Counter(row["restarted_from"] for row in new) == Counter(failed)
        assert printed(r"ALERT: (\d+)") == messages
