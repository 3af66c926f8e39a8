"""Each change gives one event, on all ports and in any mode; invocations show their operators."""

from __future__ import annotations

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from restate_node.node.serving.control_audit import READS
from restate_node.types.messages.grpc_methods import Method
from restate_node.wire.pb import methods
from tests.access.guarded_node import (
    Client,
    logged,
    mirror,
    other,
    running,
    wait_for_line,
    write_tokens,
)
from tests.process.node_processes import NodeProcess, eventually, run
from tests.process.sdk_services import serve_here

SECRET = "a secret of some length"


def with_secrets(uri: str) -> str:
    return uri.replace("//", "//me:private@") + "/?code=private"


def events(node: NodeProcess, after: int, count: int) -> list[str]:
    eventually(lambda: len(logged(node, "INFO  audit ")) >= after + count, 30, "events", [node])
    return [line.partition(" audit ")[2] for line in logged(node, "INFO  audit ")[after:]]


def test_methods_that_change_are_audited() -> None:
    """Goal: no changing method hides behind a reading verb. How: the names of known ones."""
    services = [one for one in vars(methods).values() if isinstance(one, type)]
    names = {one.name for of in services for one in vars(of).values() if isinstance(one, Method)}
    audited = {name for name in names if not READS.match(name)}
    assert {"Put", "Delete", "TrimLog", "RetireNode", "RebuildReplica", "AddNode"} <= audited
    assert not {"Get", "GetIdent", "Status", "Query", "ClusterHealth", "ListLogs"} & audited
    assert not READS.match("Readmit")


@pytest.mark.medium
@pytest.mark.process
async def test_changes_and_their_callers(tmp_path: Path) -> None:
    """Goal: who, from where, what, target and result, and no payload or secret. How: change things
    without tokens, then with them, and with restatectl.
    """

    def ctl(*words: str, secret: str = SECRET) -> Any:
        command = ["restatectl", "--yes", "--address", node.address, *words]
        return run(command, variables={"RESTATE_CLUSTER_SECRET": secret, "LOGNAME": "zoë"})

    secret = {"RESTATE_CLUSTER_SECRET": SECRET}
    with running(tmp_path, write_tokens(tmp_path), 'auth.mode = "off"', secret=secret) as node:
        async with Client() as client:
            uri = serve_here(mirror, other)
            wanted = {"uri": with_secrets(uri), "additional_headers": {"x-key": "private"}}
            deployment = (await client.ask(node.admin, "POST /deployments", None, wanted)).json[
                "id"
            ]
            call = (await client.ask(node.ingress, "POST /Other/wait/send")).json["invocationId"]
            await client.ask(node.admin, f"PATCH /v3/invocations/{call}/pause")
            await client.ask(node.admin, f"PATCH /invocations/{call}/purge")
            await client.rows(node, "SELECT 1")
            start = "who=anonymous from=127.0.0.1 what="
            assert [event.partition(" node=")[0] for event in events(node, 0, 3)] == [
                f'{start}create_deployment target="{uri}/ {deployment}" '
                "result=ok via=admin-api status=201",
                f"{start}pause_invocation target={call} result=ok via=admin-api status=200",
                f"{start}purge_invocation target={call} result=failed via=admin-api status=409",
            ]
            node.tables = [node.tables[0], 'auth.mode = "require"']
            node.write_config()
            node.running.send_signal(signal.SIGHUP)
            wait_for_line(node, "configuration reloaded")
            batch = "POST /internal/invocations_batch_operations/kill"
            for name in ("read", "operate"):
                await client.ask(
                    node.admin, batch, name, {"invocation_ids": [call]}, origin=node.admin
                )
            [killed] = events(node, 3, 1)
            assert killed.startswith("who=operate ") and f"{call} result=ok via=page" in killed
            wait_for_line(node, "WARN  request refused who=read from=127.0.0.1", "status=403")
            [row] = await client.rows(node, "SELECT * FROM sys_invocation")
            assert (row["last_operation"], row["last_operation_by"]) == ("kill", "operate")
            assert json.loads(row["operations_json"])[0]["by"] == "anonymous@127.0.0.1"
        schedule = "schedules", "create", "daily", "Mirror/number", "--every", "1d"
        assert ctl(*schedule, "--body", '"private"').code == 0
        assert ctl("logs", "trim", "0", "--trim-point", "1").code == 0
        assert ctl("schedules", "pause", "none").code == ctl("status", secret="wrong").code == 1
        created, trimmed, failed = events(node, 4, 3)
        assert created.startswith(
            "who=cluster-secret from=127.0.0.1 what=create_schedule target=daily"
        )
        assert "user=zoë@" in created and 'command="schedules create"' in created
        assert 'what=TrimLog target="log_id=0 trim_point=1" result=ok via=restatectl' in trimmed
        assert "result=failed" in failed and "status=404" in failed
        wait_for_line(node, "request refused", "port=fabric")
        assert logged(node, "private") == logged(node, SECRET) == []
