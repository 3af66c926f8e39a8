"""The configuration for three machines in docs/guide/cluster.md runs as it is written."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.access.guarded_node import WITHIN_S, write_tokens
from tests.deploying.test_kubernetes import SECRET, start
from tests.manual.pages import manual_page, section
from tests.ports import free_ports
from tests.process.node_processes import HOST, Outcome, eventually, http, run
from tests.waiting import whole_lines

PAGE = section(manual_page("cluster"), "Three machines").partition("In production,")[2]


def block(language: str) -> str:
    (only,) = re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)
    return only


@pytest.mark.slow
@pytest.mark.process
def test_the_configuration_for_production(tmp_path: Path) -> None:
    """Goal: the manual's advice gives a healthy cluster in three zones, with a backup. How: its
    file and variables, with local addresses, and a directory for the bucket.
    """
    ports = {number: free_ports(3) for number in (1, 2, 3)}
    text = block("toml").replace("/etc/restate-node", str(tmp_path))
    text = text.replace("s3://my-bucket", f"file://{tmp_path}")
    text = re.sub(r"node-(\d):5122", lambda node: f"{HOST}:{ports[int(node[1])][0]}", text)
    (tmp_path / "node.toml").write_text(text)
    (tmp_path / "snapshots").mkdir()
    write_tokens(tmp_path)

    addresses = ",".join(f"{HOST}:{fabric}" for fabric, _, _ in ports.values())

    def ctl(*words: str) -> Outcome:
        command = ["restatectl", "--yes", "--address", addresses, *words]
        return run(command, variables={"RESTATE_CLUSTER_SECRET": SECRET})

    with ExitStack() as stack:
        for number, (fabric, admin, ingress) in ports.items():
            own = block("text").replace("HOST=node-1", f"HOST={HOST}").replace("…", SECRET)
            own = own.replace("node-1", f"node-{number}").replace("zone-a", f"zone-{number}")
            own += (
                f"RESTATE_BIND_IP={HOST}\nRESTATE_BIND_PORT={fabric}\nRESTATE_BASE_DIR={tmp_path}\n"
            )
            own += f"RESTATE_WORKERS__BIND_PORT={free_ports(1)[0]}\n"
            own += f"RESTATE_ADMIN__BIND_PORT={admin}\nRESTATE_INGRESS__BIND_PORT={ingress}"
            variables = dict(line.split("=", 1) for line in own.splitlines())
            command = ["restate-node", "--config", str(tmp_path / "node.toml")]
            start(stack, command, tmp_path / f"{number}.log", variables)
        for fabric, _, _ in ports.values():
            eventually(
                lambda at=fabric: http(f"http://{HOST}:{at}/health")[0], WITHIN_S, "it is up"
            )
        assert ctl("provision").code == 0
        logs = [tmp_path / f"{number}.log" for number in ports]
        eventually(
            lambda: any("full backup taken" in log.read_text() for log in logs), 120, "backup"
        )
        waited = ctl("doctor", "--json", "--wait", "50s")
        diagnosis = json.loads(waited.out)
        assert (waited.code, diagnosis["verdict"]) == (0, "healthy"), diagnosis
        assert "options-differ" not in [finding["code"] for finding in diagnosis["findings"]]
        assert http(f"http://{HOST}:{ports[2][1]}/services")[0] == 401
        assert ctl("status").out.count("Member") == 3
    events = [json.loads(line)["event"] for log in logs for line in whole_lines(log)]
    assert [event for event in events if "configuration key" in event or "is open" in event] == []
