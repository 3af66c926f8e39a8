"""Tokens in a browser, and files as containers get them."""

from __future__ import annotations

import json
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

import pytest

from restate_node.protocol.access.keyring import SIGNED_BYTES_MAX
from tests.access.guarded_node import (
    ENTRIES,
    Client,
    logged,
    running,
    wait_for_line,
    write_tokens,
)
from tests.access.provider import AUDIENCE, ISSUER, Signer, key_set
from tests.diagnosis.doctor_calls import diagnose
from tests.process.node_processes import PROGRAMS, WITH_SECRET, NodeProcess, end, run
from tests.runtime.authority import Authority
from tests.waiting import until

pytestmark = pytest.mark.process


async def is_refused(node: NodeProcess, name: str) -> bool:
    async with Client() as client:
        return (await client.ask(node.admin, "GET /services", name)).status == 401


@pytest.mark.slow
def test_a_revocation_keeps_the_inode(tmp_path: Path) -> None:
    """Goal: it reaches a mount of this file. How: read through a descriptor from before."""
    write_tokens(tmp_path)
    with (tmp_path / "tokens.toml").open() as mounted:
        for name in ("admin", "read"):
            assert run(["restatectl", "tokens", "revoke", name, "--file", mounted.name]).code == 0
        text = mounted.read()
    assert text == Path(mounted.name).read_text() and '"read"' not in text
    assert [path.name for path in tmp_path.iterdir()] == ["tokens.toml"]


@pytest.mark.slow
@pytest.mark.needs("namespaces")
async def test_a_file_that_is_mounted_by_itself(tmp_path: Path) -> None:
    """Goal: revocations arrive, and a replaced file is reported. How: a namespace of mounts."""
    outside, inside = tmp_path / "tokens.toml", tmp_path / "mounted tokens.toml"
    write_tokens(tmp_path)
    inside.touch()
    script = f'mount --bind {outside} "{inside}" && exec {PROGRAMS}/restate-node "$@"'
    keys = ["default-num-partitions = 1", 'auth.mode = "require"', f'auth.tokens-file = "{inside}"']
    program = ("/usr/bin/env", "unshare", "-rm", "sh", "-c", script, "sh")
    node = NodeProcess(tmp_path, "n1", keys, program=program, variables=WITH_SECRET)

    def severities() -> list[str]:
        findings = diagnose(node)["findings"]
        return [one["severity"] for one in findings if one["code"] == "file-mounted-alone"]

    try:
        node.start().wait_ready()
        for name in ("admin", "operate"):
            assert not await is_refused(node, name)
            assert run(["restatectl", "tokens", "revoke", name, "--file", str(outside)]).code == 0
            await until(lambda name=name: is_refused(node, name))
        assert severities() == ["note"] and not logged(node, "was replaced")
        outside.unlink()
        wait_for_line(node, "WARN", "mounted file was replaced", inside.name)
        assert severities() == ["warning"]
    finally:
        end([node])


@pytest.mark.slow
async def test_links_that_kubernetes_replaces(tmp_path: Path) -> None:
    """Goal: tokens and certificates follow without a signal. How: the steps of a kubelet."""
    authority = Authority(tmp_path)
    for version, entries in (("1", ENTRIES), ("2", ENTRIES[:1])):
        (tmp_path / version).mkdir()
        write_tokens(tmp_path / version, entries)
        for made, name in zip(authority.sign(f"n{version}"), ("tls.crt", "tls.key"), strict=True):
            (tmp_path / made).rename(tmp_path / version / name)
    (tmp_path / "..data").symlink_to("1")
    lines = ['auth.mode = "require"', 'tls.mode = "allow"']
    files = {"auth.tokens": "tokens.toml", "tls.cert": "tls.crt", "tls.key": "tls.key"}
    for key, name in files.items():
        (tmp_path / name).symlink_to(f"..data/{name}")
        lines.append(f'{key}-file = "{tmp_path / name}"')
    with running(tmp_path, *lines) as node:
        assert not await is_refused(node, "admin")
        (tmp_path / "..new").symlink_to("2")
        (tmp_path / "..new").replace(tmp_path / "..data")
        await until(lambda: is_refused(node, "admin"))
        wait_for_line(node, "certificates reloaded")


@pytest.mark.medium
async def test_signed_tokens_at_the_ports(tmp_path: Path) -> None:
    """Goal: the longest token logs in, a short one replaces it, and refusals explain themselves.
    How: a client with a jar of cookies, and one with headers.
    """
    signer, jar = Signer("key"), CookieJar()
    (tmp_path / "keys.json").write_bytes(key_set(signer))
    table = {"jwks-file": tmp_path / "keys.json", "issuer": ISSUER, "audience": AUDIENCE}
    lines = [f'auth.jwt.{key} = "{value}"' for key, value in table.items()]
    browser = build_opener(ProxyHandler({}), HTTPCookieProcessor(jar))

    def auth(path: str, body: object = None) -> bytes:
        data = None if body is None else json.dumps(body).encode()
        with browser.open(
            Request(node.admin + path, data, {"content-type": "application/json"})
        ) as got:
            return got.read()

    with running(tmp_path, 'auth.mode = "require"', *lines) as node:
        for padding, cookies in ((12_080, 6), (3_000, 3), (0, 2)):
            token = signer.token(roles=["read"], groups="x" * padding)
            assert len(token) <= SIGNED_BYTES_MAX
            auth("/ui/api/login", {"token": token})
            assert [len(one.name + (one.value or "")) <= 4096 for one in jar] == [True] * cookies
            assert b"services" in auth("/services")
        auth("/ui/api/logout", {})
        assert not list(jar)
        weak = {"authorization": f"Bearer {signer.token(roles=['Read', 'staff'])}"}
        async with Client() as client:
            for port, request in ((node.admin, "GET /services"), (node.ingress, "POST /A/b")):
                for headers, error in (
                    ({}, ""),
                    ({"authorization": "Bearer wrong"}, ', error="invalid_token"'),
                    (weak, ', error="insufficient_scope"'),
                ):
                    answer = await client.ask(port, request, **headers)
                    assert answer.headers["www-authenticate"] == f'Bearer realm="restate"{error}'
        wait_for_line(node, "request refused", "roles=", "Read staff")
