"""The tunnels of the real SDKs, with a real node, TLS and tokens."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from restate_node.runtime.trust_store import client_context
from tests.access.guarded_node import WITHIN_S, token, wait_for_line, write_tokens
from tests.manual.test_typescript_page import node_js
from tests.prerequisites import require
from tests.process.node_processes import http
from tests.workers.tunnel_site import PYTHON_WORKER, tunnel_site

pytestmark = [pytest.mark.process, pytest.mark.slow]

TYPESCRIPT_WORKER = """
import * as restate from "@restatedev/restate-sdk";
import { connectTunnel } from "@restatedev/restate-sdk-tunnel";

const [tunnelName, url] = process.argv.slice(2);
const key = JSON.parse(process.env.KEY);

async function order(ctx, title) {
  await ctx.run("work", async () => {
    console.log("step", title);
    await new Promise((resolve) => setTimeout(resolve, 1000));
  });
  return title;
}

const shop = restate.service({
  name: "Shop",
  handlers: { order, echo: async (ctx, text) => text },
  options: { retryPolicy: { maxAttempts: 1, onMaxAttempts: "kill" } },
});
const tunnel = connectTunnel({
  services: [shop],
  tunnelName,
  tunnelServers: [url],
  environmentId: key.environment_id,
  signingPublicKey: key.signing_public_key,
  authToken: key.auth_token,
});
process.on("exit", () => console.log(tunnel.error?.message));
"""


def typescript_worker(directory: Path) -> tuple[str, ...]:
    """Installs the SDK, and returns the command."""
    variables = os.environ | {"PATH": node_js(directory / "programs")}
    packages = ["@restatedev/restate-sdk", "@restatedev/restate-sdk-tunnel"]
    require("npm")
    install = ["npm", "install", "--silent", "--prefix", str(directory), *packages]
    subprocess.run(install, env=variables, check=True, timeout=300)
    (directory / "worker.mjs").write_text(TYPESCRIPT_WORKER, encoding="utf-8")
    return str(directory / "programs" / "node"), str(directory / "worker.mjs")


@pytest.mark.parametrize("sdk", ["python", "typescript"])
def test_the_life_of_a_tunnel(sdk: str, tmp_path: Path) -> None:
    """Goal: it registers itself and serves; no drain fails an attempt or repeats a step; a revoked
    token ends it. How: handlers with one attempt, and a SIGTERM for each side during a step.
    """
    program = PYTHON_WORKER if sdk == "python" else typescript_worker(tmp_path)
    with tunnel_site(tmp_path) as site:
        key, node = site.key(), site.node
        first = site.start(key, *program, "shop-v1", site.url)
        wait_for_line(node, "worker connected", "connect://shop-v1", "who=shop")
        assert site.call("/Shop/echo", large := "x" * 3_000_000) == large
        advised = json.dumps({"uri": "connect://shop-v1", "force": True}).encode()
        assert http(f"{node.admin}/deployments", advised)[0] == 200, "SDKs tell users to do this"

        def begin(title: str) -> str:
            invocation = site.call("/Shop/order/send", title)["invocationId"]
            site.wait_for(f"step {title}")
            return f"/restate/invocation/{invocation}/attach"

        attach = begin("worker-leaves")
        first.terminate()
        assert first.wait(WITHIN_S) == 0, site.printed
        second = site.start(key, *program, "shop-v1", site.url)
        assert site.call(attach) == "worker-leaves"

        attach = begin("node-leaves")
        assert node.terminate().code == 0
        node.start().wait_ready()
        assert site.call(attach) == "node-leaves"
        wait_for_line(node, "worker connected", count=3)
        assert site.printed.count("step worker-leaves") == 1
        assert site.printed.count("step node-leaves") == 1

        write_tokens(tmp_path)
        second.wait(WITHIN_S)
        assert "unauthorized" in site.printed


def test_mistakes_get_one_line(tmp_path: Path) -> None:
    """Goal: both ends show the remedy. How: a worker with the key of another cluster, a node
    without a key, bad arguments, and ordinary clients.
    """
    (other := tmp_path / "other").mkdir()
    with tunnel_site(other) as site:
        key = site.key()
        printed = site.node.ctl("workers", "key", "shop").out
        assert 'environmentId: "env_shop"' in printed
        assert token("shop") not in printed
        for arguments, expected in (
            ("my.shop", "is not a name for the application of a tunnel"),
            ("shop --domain https://a", "such as restate.internal"),
            (f"shop --token-file {other}/tokens.toml", "give only the line"),
            (f"shop --token-file {other}/missing", "cannot read"),
        ):
            assert expected in site.node.ctl("workers", "key", *arguments.split()).err
        trust = client_context(str(other / "ca.pem"))
        with httpx.Client(http2=True, verify=trust, trust_env=False) as client:
            assert "send calls to the ingress port" in client.get(site.url).text
    for signs, remedy in ((True, "rejects this node's signature"), (False, "openssl genpkey")):
        (directory := tmp_path / str(signs)).mkdir()
        with tunnel_site(directory, signs=signs) as site:
            site.start(key, *PYTHON_WORKER, "shop-v1", site.url)
            wait_for_line(site.node, "request refused", remedy)
            site.wait_for(remedy)
            assert signs or remedy in site.node.ctl("workers", "key", "shop").refused()


@pytest.mark.needs("namespaces")
def test_the_public_connect_of_python(tmp_path: Path) -> None:
    """Goal: the printed key, an SRV record and SSL_CERT_FILE suffice. How: a network namespace
    without routes, with a resolver of its own.
    """
    apart = ["unshare", "--map-root-user", "--net", "--mount"]
    (resolver := tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    script = 'ip link set lo up && mount --bind "$0" /etc/resolv.conf && exec "$@"'
    program = [sys.executable, "-m", "tests.workers.tunnel_site", str(tmp_path)]
    command = [*apart, "sh", "-c", script, str(resolver), *program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=240)
    assert (done.returncode, done.stdout) == (0, "served\n"), done.stderr
