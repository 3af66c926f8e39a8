"""A running node follows its configuration file, its tokens and its identity provider."""

from __future__ import annotations

import asyncio
import json
import signal
import ssl
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from restate_node.runtime.services import HttpVersion
from tests.access.guarded_node import (
    ENTRIES,
    Client,
    logged,
    mirror,
    running,
    wait_for_line,
    write_tokens,
)
from tests.access.provider import AUDIENCE, ISSUER, Signer, key_set
from tests.process.node_processes import (
    HOST,
    WITH_SECRET,
    NodeProcess,
    eventually,
    run,
    with_members,
)
from tests.process.sdk_services import serve_here
from tests.process.test_members import kill_member, samples
from tests.runtime.authority import Authority
from tests.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.medium]

CALL = "POST /Mirror/headers"


async def change(node: NodeProcess, *lines: str, event: str = "configuration reloaded") -> str:
    """Replace the lines of the test, send SIGHUP, and return the line that the node logs."""
    count = len(logged(node, event))
    node.tables = list(lines)
    node.write_config()
    node.running.send_signal(signal.SIGHUP)
    await until(lambda: len(logged(node, event)) > count)
    return logged(node, event)[-1]


async def register(client: Client, node: NodeProcess) -> None:
    answer = await client.ask(node.admin, "POST /deployments", "admin", {"uri": serve_here(mirror)})
    assert answer.status == 201


async def test_from_off_to_require(tmp_path: Path) -> None:
    """Goal: no call with a token fails on the way, and each mode does what it says. How: a client
    calls two members while the mode changes.
    """
    base, statuses = (*with_members(2), write_tokens(tmp_path)), list[int]()

    async def load() -> None:
        while True:
            statuses.append((await client.ask(node.ingress, CALL, "invoke")).status)
            await asyncio.sleep(0.02)

    async def gets(status: int, name: str | None = None) -> bool:
        return (await client.ask(node.ingress, CALL, name)).status == status

    async def is_named() -> bool:
        return "x-restate-caller" in (await client.ask(node.ingress, CALL, "invoke")).json

    with running(tmp_path, *base, 'auth.mode = "off"') as node:
        async with Client(HttpVersion.HTTP_2) as client:
            await register(client, node)
            assert "rst_" in (await client.ask(node.ingress, CALL, "invoke")).json["authorization"]
            calling = asyncio.create_task(load())
            assert "keys=auth.mode" in await change(node, *base, 'auth.mode = "log"')
            await until(is_named)
            for name, own in (
                ("wrong", None),
                ("expired", None),
                ("read", None),
                (None, "Bearer a"),
            ):
                more = {"authorization": own} if own else {}
                seen = (await client.ask(node.ingress, CALL, name, **more)).json
                assert seen.get("authorization") == own
            wait_for_line(node, "would be refused", "who=read", "the role invoke")
            await change(node, *base, 'auth.mode = "require"')
            await until(lambda: gets(401))
            lines = len(logged(node))
            assert all([await gets(401, f"wrong-{number}") for number in range(200)])
            assert len(logged(node)) <= lines + 2
            assert (
                sum(samples(node, "restate_access_refusals_total", result="refused").values()) > 200
            )

            (tmp_path / "tokens.toml").write_text("[[tokens]\n")
            await until(lambda: logged(node, "its last good version stays in use", "tokens.toml"))
            slip = base[-1].replace("auth.", "auht.")
            mistake = await change(node, *base[:-1], slip, event="not reloaded file=")
            assert "auht.tokens-file" in mistake and await gets(401) and await gets(200, "admin")
            (tmp_path / "tokens.toml").write_text("")
            cut = await change(node, *base[:-1], event="not reloaded file=")
            assert "names no mode" in cut and await gets(401)
            await until(lambda: logged(node, "its last good version stays in use", "it is empty"))
            assert await gets(200, "admin")
            await change(node, *base, 'auth.mode = "require"', 'admin.auth-mode = "off"')
            assert (await client.ask(node.admin, "GET /version")).status == 200
            by_page = await client.ask(
                node.admin, "POST /ui/api/send?service=Mirror&handler=headers"
            )
            assert by_page.status == 401
            write_tokens(tmp_path, [one for one in ENTRIES if one.name != "admin"])
            await until(lambda: gets(401, "admin"))
            assert not calling.done()
            calling.cancel()
    assert set(statuses) == {200}


@pytest.mark.slow
async def test_options_that_a_node_applies(tmp_path: Path) -> None:
    """Goal: marked options take effect, others are named, and a broken file changes nothing. How:
    change the file of a node, and look at what the node does.
    """
    authority = Authority(tmp_path)
    first, second = authority.sign("first"), authority.sign("second")
    certificate = (tmp_path / second[0]).read_text()
    (tmp_path / "snapshots").mkdir()
    repository = f'worker.snapshots.destination = "file://{tmp_path}/snapshots"'

    def base(files: tuple[str, str]) -> tuple[str, ...]:
        named = f"tls.cert-file = {json.dumps(files[0])}", f"tls.key-file = {json.dumps(files[1])}"
        return repository, 'tls.mode = "allow"', *named

    async def retention() -> str:
        return (await client.ask(node.admin, "GET /services/Mirror")).json["journal_retention"]

    with running(tmp_path, *base(first)) as node:
        async with Client() as client:
            await register(client, node)
            assert (
                await client.ask(node.ingress, "POST /Mirror/number", None, 10**9)
            ).status == 200
            wanted = (
                *base(second),
                'default-journal-retention = "3d"',
                'default-idempotency-retention = "3d"',
                'log-filter = "info,restate_invoker=debug"',
                'ingress.request-size-limit = "8B"',
                "worker.snapshots.snapshot-interval-num-records = 1",
                "worker.internal-queue-length = 7",
            )
            node.tables = wanted
            node.write_config()
            line = wait_for_line(node, "WARN", "need a restart", node.config.name)
            assert line.partition("keys=")[2].split()[0] == "worker.internal-queue-length"
            wait_for_line(node, "certificates reloaded")
            served = ssl.get_server_certificate((HOST, node.ingress_port))
            assert served.strip() in certificate and await retention() == "3d"
            assert (
                await client.ask(node.ingress, "POST /Mirror/number", None, 10**9)
            ).status == 413
            called = (await client.ask(node.ingress, CALL)).headers["x-restate-id"]
            wait_for_line(node, "DEBUG", called)
            kept = f"SELECT journal_retention AS kept FROM sys_invocation WHERE id = '{called}'"
            assert await client.rows(node, kept) == [{"kept": "PT259200S"}]
            eventually(lambda: list(tmp_path.glob("snapshots/0/latest.json")), 60, "one", [node])
            reloads = len(logged(node, "configuration reloaded"))
            for broken in (
                (*base(second), "no toml"),
                (*base(second), 'default-journal-retention = "soon"'),
                (*base(second), 'auth.mode = "require"', 'auth.tokens-file = "missing.toml"'),
                base((first[0], second[1])),
            ):
                await change(node, *broken, event="configuration not reloaded")
                assert await retention() == "3d"
            assert len(logged(node, "configuration reloaded")) == reloads
            await change(node, *base(second))
            assert await retention() == "1d"
            assert node.terminate().code == 0


@pytest.mark.slow
async def test_a_new_member_has_the_new_certificate(tmp_path: Path) -> None:
    """Goal: it starts although the files of the node's start are gone. How: kill the first one."""
    authority = Authority(tmp_path)
    first, second = authority.sign("first"), authority.sign("second")

    def lines(files: tuple[str, str]) -> tuple[str, ...]:
        named = f"tls.cert-file = {json.dumps(files[0])}", f"tls.key-file = {json.dumps(files[1])}"
        return *with_members(2), 'tls.mode = "allow"', *named

    with running(tmp_path, *lines(first)) as node:
        await change(node, *lines(second))
        (tmp_path / first[0]).unlink()
        kill_member(node, 2)


@pytest.fixture
def provider() -> Iterator[tuple[str, list[bytes]]]:
    """The address of a key set, and its versions. An empty one is answered with an error."""
    versions: list[bytes] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            is_plain = self.path == "/keys?tenant=1" and "x-key" not in self.headers
            self.send_response(200 if versions[-1] and is_plain else 503)
            self.send_header("content-length", str(len(versions[-1])))
            self.end_headers()
            self.wfile.write(versions[-1])

        def log_message(self, format: str, *args: object) -> None:
            """Silent."""

    with ThreadingHTTPServer((HOST, 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{HOST}:{server.server_port}/keys?tenant=1", versions
        server.shutdown()


@pytest.mark.slow
async def test_an_identity_provider(tmp_path: Path, provider: tuple[str, list[bytes]]) -> None:
    """Goal: signed tokens work from the start, after a change of keys, and while the provider is
    down; networks need none. How: a local provider, and two members.
    """
    (url, versions), old, new = provider, Signer("old"), Signer("new")
    versions.append(key_set(old))
    lines = (
        *(*with_members(2), 'auth.mode = "require"', 'auth.networks.read = ["127.0.0.0/8"]'),
        *(f'auth.jwt.jwks-url = "{url}"', f'auth.jwt.issuer = "{ISSUER}"'),
        *(
            f'auth.jwt.audience = "{AUDIENCE}"',
            'worker.invoker.additional-request-headers.x-key = "1"',
        ),
    )

    async def passes(signer: Signer) -> bool:
        bearer = f"Bearer {signer.token(roles=['invoke'])}"
        return (await client.ask(node.ingress, CALL, authorization=bearer)).status == 404

    with running(tmp_path, *lines) as node:
        async with Client() as client:
            assert await passes(old) and not await passes(new)
            assert (await client.ask(node.admin, "GET /services")).status == 200
            assert (await client.ask(node.admin, "GET /services", "wrong")).status == 401
            assert (await client.ask(node.admin, "DELETE /schedules/a")).status == 403
            versions.append(key_set(new))
            await until(lambda: passes(new))
            versions.append(b"")
            assert not await passes(old)
            await until(lambda: logged(node, "identity provider not fetched", "503"))
            assert await passes(new)


@pytest.mark.slow_after(1)
@pytest.mark.parametrize(
    ("lines", "said"),
    [
        ('tokens-file = "none.toml"', "none.toml does not exist: create it with"),
        ('tokens-file = "node.toml"', "node.toml cannot be used: it is not a list of [[tokens]]"),
    ],
)
def test_a_node_does_not_start_without_its_tokens(tmp_path: Path, lines: str, said: str) -> None:
    """Goal: one line, and nothing is written. How: name a missing file, and a wrong one."""
    start = f'bind-ip = "{HOST}"\nuse-random-ports = true\n[auth]\nmode = "require"\n'
    (tmp_path / "node.toml").write_text(start + lines)
    assert said in run(["restate-node", "--config", "node.toml"], tmp_path, WITH_SECRET).refused()
    assert not (tmp_path / "restate-data").exists()
