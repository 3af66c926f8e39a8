"""Restate's own clients send tokens as the manual says."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.access.guarded_node import (
    mirror,
    other,
    running,
    token,
    wait_for_line,
    write_tokens,
)
from tests.manual.test_typescript_page import node_js
from tests.process.sdk_services import serve_here

SCRIPT = """
import { connect, rpc, serde } from "@restatedev/restate-sdk-clients";
const [url, token] = process.argv.slice(2);
const ingress = connect({ url, headers: { Authorization: "Bearer " + token } });
const empty = { input: serde.empty };
const seen = await ingress.serviceClient({ name: "Mirror" }).headers(rpc.opts(empty));
const sent = await ingress.serviceSendClient({ name: "Other" }).wait(rpc.sendOpts(empty));
console.log(JSON.stringify([seen["x-restate-caller"], sent.invocationId]));
"""


@pytest.mark.process
@pytest.mark.slow
def test_the_restate_command_and_typescript(tmp_path: Path) -> None:
    """Goal: both work unchanged, and show why they are refused. How: npm installs them."""
    variables = {**os.environ, "PATH": node_js(tmp_path / "bin")}
    variables["RESTATE_CLI_CONFIG_HOME"] = str(tmp_path / "home")
    (tmp_path / "call.mjs").write_text(SCRIPT)

    def shell(command: str, name: str = "") -> subprocess.CompletedProcess[str]:
        given = variables | ({"RESTATE_AUTH_TOKEN": token(name)} if name else {})
        return subprocess.run(
            command,
            shell=True,
            cwd=tmp_path,
            env=given,
            capture_output=True,
            text=True,
            timeout=300,
        )

    packages = "@restatedev/restate @restatedev/restate-sdk-clients"
    assert shell(f"npm install --ignore-scripts --no-audit --prefix . {packages}").returncode == 0
    with running(tmp_path, write_tokens(tmp_path), 'auth.mode = "require"') as node:
        variables["RESTATE_ADMIN_URL"] = node.admin
        restate = "node_modules/.bin/restate --yes"
        register = f"{restate} deployments register {serve_here(mirror, other)}"
        refused = shell(register, "operate")
        assert refused.returncode and "the role admin" in refused.stdout + refused.stderr
        assert shell(register, "admin").returncode == 0
        assert "401" in shell(f"node call.mjs {node.ingress} wrong").stderr
        called = shell(f"node call.mjs {node.ingress} {token('invoke')}")
        assert called.returncode == 0, called.stderr
        caller, call = json.loads(called.stdout)
        assert caller == "invoke" and call in shell(f"{restate} invocations list", "read").stdout
        assert shell(f"{restate} invocations list").returncode != 0
        assert shell(f"{restate} invocations kill {call}", "operate").returncode == 0
        assert "killed" in shell(f"{restate} invocations describe {call}", "read").stdout
        wait_for_line(node, "audit who=operate", call, "result=ok")
