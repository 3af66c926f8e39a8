"""Real nodes with `listen-mode = "unix"`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import httpx
import pytest
import restate

import restate_node
from tests.process.node_processes import NodeProcess, ctl, end, eventually
from tests.process.sdk_services import serve_here
from tests.process.test_members import pids

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc"),
]
UNIX = 'listen-mode = "unix"'
PROXY_ID = 4242
AS_PROXY = """
import json, os, socket, sys

user, paths, requests = json.loads(sys.argv[1])
if os.geteuid() == 0:
    os.setgroups([]), os.setgid(user), os.setuid(user)
else:  # Only root can become another user, so the modes have to tell.
    paths = [path for path in paths if os.stat(os.path.dirname(path)).st_mode & 0o011]
    paths = [path for path in paths if os.stat(path).st_mode & 0o022]
statuses = {}
for path in paths:
    for request in requests:
        with socket.socket(socket.AF_UNIX) as connection:
            try:
                connection.connect(path)
            except PermissionError:
                continue
            connection.sendall(f"{request} HTTP/1.1\\r\\nhost: x\\r\\n\\r\\n".encode())
            statuses.setdefault(path, set()).add(int(connection.recv(4096).split()[1]))
print(json.dumps({path: sorted(found) for path, found in statuses.items()}))
"""
chat = restate.Service("Chat")


@chat.handler()
async def answer(ctx: restate.Context, prompt: str) -> str:
    async def ask() -> str:
        async with restate_node.stream(ctx, "answer") as out:
            await out.write(f"you said {prompt}")
        return "done"

    return await ctx.run_typed("ask", ask)


class SocketNode(NodeProcess):
    """It has no advertised address in its file."""

    def write_config(self) -> None:
        super().write_config()
        lines = self.config.read_text("utf-8").splitlines(keepends=True)
        kept = (line for line in lines if not line.startswith("advertised-address"))
        self.config.write_text("".join(kept), "utf-8")

    def socket(self, port: str) -> Path:
        return self.data / self.name / f"{port}.sock"

    def ask(
        self, port: str, path: str, body: object = None, token: str = "", client_ip: str = ""
    ) -> httpx.Response:
        headers = {"authorization": f"Bearer {token}"} if token else {}
        headers |= {"x-forwarded-for": client_ip} if client_ip else {}
        with httpx.Client(transport=httpx.HTTPTransport(uds=str(self.socket(port)))) as client:
            method, url = "GET" if body is None else "POST", f"http://localhost{path}"
            return client.request(method, url, json=body, headers=headers, timeout=30)

    def wait_until_healthy(self) -> None:
        self.wait_ready()
        eventually(lambda: self.ask("fabric", "/ready").is_success, 60, "it is ready", [self])


def listens_on_tcp(pid: int) -> bool:
    tables = (Path(f"/proc/{pid}/net/{name}") for name in ("tcp", "tcp6"))
    rows = [row.split() for one in tables if one.exists() for row in one.read_text().splitlines()]
    listening, own = {f"socket:[{row[9]}]" for row in rows if row[3] == "0A"}, set[str]()
    for file in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            own.add(os.readlink(file))
    return not listening.isdisjoint(own)


@pytest.fixture
def nodes() -> Iterator[list[SocketNode]]:
    """Two nodes in a short directory, whose name no header can hold as it is."""
    with tempfile.TemporaryDirectory(prefix="a ü") as directory:
        made = [SocketNode(Path(directory), name) for name in ("n1", "n2")]
        for node in made:
            node.keys = [UNIX, "default-num-partitions = 4"]
        yield made
        end(made)


@pytest.mark.slow
def test_a_node_serves_on_its_sockets_with_the_same_tokens(nodes: list[SocketNode]) -> None:
    """Goal: no TCP port, and no way around the tokens. How: each socket, and a stream's writer."""
    node = nodes[0]
    tokens = node.directory / "tokens.toml"
    create = ["tokens", "create", "a", "--role", "admin", "--role", "invoke", "--file", str(tokens)]
    token = ctl(create).out.strip()
    node.tables = ['auth.mode = "require"', f'auth.tokens-file = "{tokens}"']
    node.start().wait_until_healthy()
    assert not listens_on_tcp(node.running.pid)
    assert node.ask("admin", "/health").is_success
    assert node.ask("ingress", "/restate/health").is_success
    deployment = {"uri": serve_here(chat)}
    assert node.ask("admin", "/deployments", deployment).status_code == 401
    assert node.ask("admin", "/deployments", deployment, token).status_code == 201
    assert node.ask("ingress", "/Chat/answer", "hi").status_code == 401
    invocation = node.ask("ingress", "/Chat/answer", "hi", token).headers["x-restate-id"]
    stream = node.ask("ingress", f"/restate/invocation/{invocation}/stream", token=token)
    assert "you said hi" in stream.text
    assert ctl(["--data-dir", str(node.data), "status"]).code == 0


@pytest.mark.medium
def test_a_group_reaches_the_socket_and_no_data(nodes: list[SocketNode]) -> None:
    """Goal: a proxy gets in after each start, but only with `listen-mode = "unix"`, and only for
    trusted clients. How: open the directory before each start, and let a child read the stores.
    """
    node = nodes[0]
    directory = node.data / node.name

    def open_to_group() -> dict[str, int]:
        modes = {
            path.name: path.stat().st_mode & 0o77 for path in (directory, *directory.iterdir())
        }
        return {name: mode for name, mode in modes.items() if mode}

    directory.mkdir(parents=True)
    directory.chmod(0o750)
    node.keys = ["default-num-partitions = 1", f'backup.destination = "file://{node.directory}/b"']
    assert node.start().wait_ready().terminate().code == 0
    assert node.name not in open_to_group()
    node.keys.append('ingress.listen-mode = "unix"')
    directory.chmod(0o755)  # as `mkdir` leaves it
    assert node.start().wait_ready().terminate().code == 0
    assert node.name not in open_to_group()
    directory.chmod(0o750)
    node.start().wait_until_healthy()
    for command in ("backup create", "backup drill"):
        assert node.ctl(*command.split()).code == 0
    assert open_to_group() == {node.name: 0o10, "ingress.sock": 0o66}
    assert node.ask("ingress", "/Chat/answer", "hi", client_ip="127.0.0.1").status_code == 404
    assert node.ask("ingress", "/Chat/answer", "hi", client_ip="192.0.2.9").status_code == 403


@pytest.mark.medium
@pytest.mark.parametrize(
    ("modes", "reached"),
    [
        ([UNIX], ["admin.sock", "ingress.sock"]),
        ([f"ingress.{UNIX}"], ["ingress.sock"]),
        ([UNIX, 'admin.listen-mode = "all"', 'ingress.listen-mode = "all"'], []),
    ],
    ids=["all ports", "ingress", "fabric"],
)
def test_a_group_needs_a_token_on_each_socket(
    nodes: list[SocketNode], modes: list[str], reached: list[str]
) -> None:
    """Goal: without a token, a proxy's group can read and change nothing. How: a user of that
    group sends requests to each socket of a node with two members.
    """
    node = nodes[0]
    directory, tokens = node.data / node.name, node.directory / "tokens.toml"
    assert ctl(["tokens", "create", "a", "--role", "admin", "--file", str(tokens)]).code == 0
    directory.mkdir(parents=True)
    for path in (node.directory, node.data, directory):
        path.chmod(0o750)
        os.chown(path, -1, PROXY_ID if os.geteuid() == 0 else -1)
    node.keys = [*modes, "members = 2", "default-num-partitions = 1", "use-random-ports = true"]
    node.tables = ['auth.mode = "require"', f'auth.tokens-file = "{tokens}"']
    node.variables = {"RESTATE_CLUSTER_SECRET": "5e" * 32}
    node.start().wait_until_healthy()

    sockets = [str(path) for path in directory.rglob("*") if path.is_socket()]
    assert {str(node.socket(port)) for port in ("fabric", "member-2/fabric")} < set(sockets)
    requests = ["GET /deployments", "POST /deployments", "POST /query", "POST /Chat/answer"]
    command = [sys.executable, "-c", AS_PROXY, json.dumps([PROXY_ID, sockets, requests])]
    statuses = json.loads(subprocess.check_output(command, timeout=60))
    assert statuses == {str(directory / name): [401] for name in reached}


@pytest.mark.medium
def test_a_refused_start_changes_no_permission(nodes: list[SocketNode]) -> None:
    """Goal: a start by mistake does not shut the proxy out of the running node. How: start it
    again on other ports, with and without the option, and compare all modes.
    """
    node = nodes[0]
    directory = node.data / node.name

    def modes() -> dict[Path, int]:
        paths = (directory, directory / "notes", *directory.glob("*.sock"))
        return {path: path.stat().st_mode for path in paths}

    directory.mkdir(parents=True)
    directory.chmod(0o710)
    node.keys = [UNIX, "default-num-partitions = 1"]
    node.start().wait_until_healthy()
    directory.chmod(0o750)
    (directory / "notes").touch()
    (directory / "notes").chmod(0o640)
    before = modes()
    for starts, keys in enumerate(([], [UNIX]), 1):
        second = SocketNode(node.directory, node.name, keys)
        nodes.append(second)
        assert second.start().ended() != 0
        lines = second.log.read_text().splitlines()  # The running node writes to it, too.
        assert (
            sum(one.startswith("restate-node: ") and "another process uses" in one for one in lines)
            == starts
        )
        assert modes() == before


@pytest.mark.slow
def test_nodes_and_members_of_one_machine_form_a_cluster(nodes: list[SocketNode]) -> None:
    """Goal: they reach each other on their sockets. How: a node with data gives up TCP, gets a
    member and a peer, and the peer returns to TCP. Then both change their modes at once.
    """
    first, second = nodes
    first.keys = first.keys[1:]
    first.start().wait_ready()
    assert listens_on_tcp(first.running.pid) and first.terminate().code == 0
    first.keys = [UNIX, "members = 2"]
    first.start().wait_until_healthy()
    address = f"unix:{first.socket('fabric')}"
    joining = ["auto-provision = false", f"metadata-client.addresses = {json.dumps([address])}"]
    for mode in ([UNIX], []):
        second.keys = [*mode, *joining]
        second.start().wait_until_healthy()
        assert listens_on_tcp(second.running.pid) == (not mode)
        status = json.loads(ctl(["--address", address, "status", "--json"]).out)
        assert [one["name"] for one in status["nodes"]] == ["n1", "n1/member-2", "n2"]
        assert second.ask("admin", "/deployments", {"uri": serve_here(chat)}).is_success
        assert {first.ask("ingress", "/Chat/answer", "hi").json() for _ in range(8)} == {"done"}
        assert second.terminate().code == 0
    assert not any(map(listens_on_tcp, (first.running.pid, pids(first, 2)[-1])))
    assert first.terminate().code == 0
    first.keys = ["members = 2", "use-random-ports = true"]
    second.keys = [UNIX, f"metadata-client.addresses = {json.dumps([first.address])}"]
    for node in [node.start() for node in nodes]:
        node.wait_until_healthy()
