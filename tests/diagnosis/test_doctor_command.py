"""`restatectl doctor` with real nodes: output, exit codes, bundles, metric and log."""

from __future__ import annotations

import json
import shlex
import urllib.request
from pathlib import Path

import pytest
import restate

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.tools.ctl.__main__ import run as run_here
from tests.diagnosis.doctor_calls import WITHIN_S, be_healthy, diagnose, first_finding
from tests.process.node_processes import NodeProcess, eventually, http, run
from tests.process.sdk_services import serve_here
from tests.protocol.diagnosis.test_evaluation import TABLE, changed
from tests.web_ui.shop import cluster

pytestmark = [pytest.mark.process, pytest.mark.medium]

PRIVATE = "private-text"


def test_without_a_cluster_it_cannot_tell(tmp_path: Path) -> None:
    """Goal: exit code 3, and one line with the cause. How: no node, and files that are no
    bundles.
    """
    diagnosis = diagnose(NodeProcess(tmp_path, "absent"))
    assert diagnosis["verdict"] == "unknown" and "refused" in diagnosis["findings"][0]["summary"]
    for content, words in ((b"{}", "not a bundle"), (b'{"bundle_version": 9}', "newer release")):
        (file := tmp_path / "bundle.json").write_bytes(content)
        outcome = run(["restatectl", "doctor", "--from", str(file)])
        assert (outcome.code, outcome.err.count("\n")) == (3, 1) and words in outcome.err


def test_each_remedy_names_a_command_that_exists() -> None:
    """Goal: remedies can be pasted. How: those of the judge's table, with `--help`."""
    commands = {one.remedy.command for row in TABLE for one in judge(changed(row[0])).findings}
    ours = [words[1:] for words in map(shlex.split, commands) if words[0] == "restatectl"]
    assert len(ours) > 15 and [words for words in ours if run_here([*words, "--help"])] == []


@pytest.mark.slow
def test_one_diagnosis_in_all_places(tmp_path: Path) -> None:
    """Goal: terminal, status, bundle, metric and log say the same, and the bundle has no private
    text. How: a handler that fails with its input, a key that waits, and then a dead node.
    """
    vault = restate.VirtualObject("Vault")

    @vault.handler()
    async def keep(ctx: restate.ObjectContext, text: str) -> None:
        ctx.set("text", text)
        raise ValueError(f"cannot keep {text}")

    keys = (
        f'worker.invoker.additional-request-headers = {{ x-key = "{PRIVATE}" }}',
        f'admin.advertised-address = "http://127.0.0.1:1/?key={PRIVATE}"',
        f'backup.aws-access-key-id = "{PRIVATE}"',
    )
    with cluster(tmp_path, 3, *keys) as nodes:
        first, bundle = nodes[0], tmp_path / "bundle.json"
        be_healthy(first)
        assert first.ctl("status").out.endswith("\nVerdict: healthy\n")
        uri = json.dumps({"uri": serve_here(vault), "additional_headers": {"x-own": PRIVATE}})
        assert http(f"{first.admin}/deployments", uri.encode())[0] == 201
        headers = {"content-type": "application/json", "x-private": PRIVATE}
        url, body = f"{first.ingress}/Vault/{PRIVATE}/keep/send", json.dumps(PRIVATE).encode()
        for _ in range(2):
            urllib.request.urlopen(urllib.request.Request(url, body, headers)).close()
        assert PRIVATE in first_finding(first, "handler-fails", "warning")["summary"]

        written = diagnose(first, "--bundle", str(bundle))
        assert [one["code"] for one in written["findings"]] == ["handler-fails", "key-held"]
        content = bundle.read_text()
        assert PRIVATE not in content
        assert "attempt failed" in content and content.count('"restate_uptime_seconds') == 3
        offline = run(["restatectl", "doctor", "--from", str(bundle)])
        assert offline.code == 1 and offline.out.startswith("warning: Attempts of Vault/keep")

        for node in nodes[1:]:
            node.kill()
        first_finding(first, "node-down", "error")
        line, status = first.ctl("doctor").out.partition("\n")[0], first.ctl("status")
        assert "(node-2)" in line and "no call succeeds" in line and "`restatectl " in line
        assert status.code == 0 and "Verdict: error" in status.out and line in status.out
        began = "finding began code=node-down severity=error"
        eventually(lambda: began in first.log.read_text(), WITHIN_S, began, nodes)
        series = 'code="node-down",node_name="node-1",severity="error"} 1'
        assert series in http(f"{first.address}metrics")[1].decode()
