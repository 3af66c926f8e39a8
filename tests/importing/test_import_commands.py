"""What a real node and the command's HTTP client refuse. No server of Restate is needed."""

from __future__ import annotations

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import msgspec
import pytest

from restate_node.protocol.importing.admission import ImportProgress
from restate_node.types.messages.imports import RECORDS_ROUTE, ImportBatch
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.wal import ImportState
from restate_node.wire.metadata_keys import IMPORT_KEY
from tests.ports import HOST
from tests.process.node_processes import eventually, http
from tests.waiting import WAIT_S_MAX
from tests.web_ui import shop

pytestmark = [pytest.mark.process, pytest.mark.medium]


class OlderServer(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.headers["authorization"] == "Bearer open" else 401)
        self.end_headers()
        self.wfile.write(b'{"version": "1.6.2"}')

    def log_message(self, *_):
        pass


@pytest.fixture
def node(tmp_path):
    with shop.cluster(tmp_path, 1) as [one]:
        yield one


def test_an_older_release_behind_a_token(node, tmp_path):
    """Goal: the token reaches the old server, and 1.6 is refused. How: a small HTTP server."""
    (tmp_path / "token").write_text("open\n", "utf-8")
    with ThreadingHTTPServer((HOST, 0), OlderServer) as old:
        Thread(target=old.serve_forever, daemon=True).start()
        command = (
            "import",
            "--from",
            f"http://{HOST}:{old.server_port}",
            "--from-node",
            node.address,
        )
        try:
            assert "--from-token-file" in node.ctl(*command).refused()
            with_token = node.ctl(*command, "--from-token-file", tmp_path / "token")
            assert "upgrade it to 1.7" in with_token.refused()
        finally:
            old.shutdown()


def test_records_need_their_hold_and_a_release_needs_the_proof(node, tmp_path):
    """Goal: no handler meets half an import. How: records and a release at the wrong times."""

    def send(since_ms, key="k"):
        record = partition_key_of_key(key), ImportState("counter", "k", None, {"n": b"1"}, {})
        return http(
            node.admin + RECORDS_ROUTE, msgspec.json.encode(ImportBatch(since_ms, [record]))
        )[0]

    def importing():
        return node.ctl("import", "--from", node.admin, "--from-node", node.address).refused()

    assert "--from is a node of restate-node" in importing()
    assert send(1) == 409
    node.ctl_json("hold")
    since_ms = node.ctl_json("metadata", "get", "-k", "nodes_config")["held_since_ms"]
    eventually(lambda: send(since_ms) == 204, WAIT_S_MAX, "the node knows its hold", [node])
    assert (send(since_ms + 1), send(since_ms, "another")) == (409, 422)
    assert "already has state entries" in importing()
    progress = tmp_path / "progress.json"
    progress.write_text(json.dumps(msgspec.to_builtins(ImportProgress(1, since_ms, ""))), "utf-8")
    assert node.ctl("metadata", "put", "-k", IMPORT_KEY, progress).code == 0
    assert "an import has not ended" in node.ctl("release").refused()


def test_the_filter_key(node):
    """Goal: `--key` selects the calls of one object. How: two objects, on hold."""
    eventually(lambda: node.register_counter() in (200, 201), WAIT_S_MAX, "a service", [node])
    node.ctl_json("hold")
    [handler] = json.loads(http(f"{node.admin}/services/counter/handlers")[1])["handlers"][:1]
    ids = {key: shop.send(node, f"counter/{key}/{handler['name']}") for key in ("ann", "bob")}
    listed = node.ctl_json("invocations", "list", "--key", "ann")["invocations"]
    assert [row["id"] for row in listed] == [ids["ann"]]
