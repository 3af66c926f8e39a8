"""`restate_node.connect` through reverse proxies and `HTTPS_PROXY`, with a real node."""

from __future__ import annotations

import asyncio
import shutil
import ssl
from base64 import b64encode
from contextlib import AbstractContextManager, closing, suppress
from pathlib import Path

import pytest

from restate_node.client.connection import cluster_sockets
from restate_node.client.connection.cluster_dialer import ClusterDialer
from restate_node.embedding import ConfigurationError, EmbeddingError, NotSentError
from restate_node.installation import Extra
from restate_node.runtime.link.websocket import UNAUTHENTICATED_BYTES_MAX, WebSocket
from tests.access.guarded_node import token
from tests.ports import HOST, free_ports
from tests.prerequisites import require
from tests.streams.test_real_streams import process
from tests.waiting import until
from tests.workers.shop_app import Steps
from tests.workers.test_real_workers import Site, site

assert site  # a fixture
pytestmark = [pytest.mark.process, pytest.mark.slow]

NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log access.log;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t;
  scgi_temp_path t;
  server {{
    listen {host}:{port} ssl; ssl_certificate both.pem; ssl_certificate_key both.pem;
    location /other/ {{ return 404; }}
    location {prefix}/ {{
      proxy_pass https://{host}:{node};
      proxy_http_version 1.1;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Connection upgrade;
    }}
  }}
}}
"""
HAPROXY = """
global
  maxconn 100
listen workers
  mode http
  timeout connect 10s
  timeout client 10s
  timeout server 10s
  bind {host}:{port} ssl crt both.pem alpn h2,http/1.1
  http-request deny deny_status 404 if {{ path_beg /other/ }} || !{{ path_beg {prefix}/ }}
  server node {host}:{node} ssl verify none
"""
PROXIES = {"nginx": (NGINX, "-p . -e stderr -c"), "haproxy": (HAPROXY, "-db -f")}
UPGRADE = WebSocket(is_client=True).upgrade_request(HOST, "/")


def reverse_proxy(
    site: Site, home: Path, name: str, port: int, prefix: str
) -> AbstractContextManager[object]:
    require(name)
    program = str(shutil.which(name))
    template, flags = PROXIES[name]
    files = (site.ca_file.with_name(file).read_text() for file in ("n1.pem", "n1.key"))
    (home / "both.pem").write_text("".join(files))
    settings = template.format(host=HOST, port=port, node=site.port, prefix=prefix)
    (home / "proxy.conf").write_text(settings)
    return process([program, *flags.split(), "proxy.conf"], port, home)


async def serves(site: Site, address: str) -> None:
    """A large value passes in both directions, and only with the token."""
    with pytest.raises(ConfigurationError, match="the token is not known"):
        await site.connect(None, address=address, token="wrong").__aenter__()
    async with site.connect(Steps().app("worker"), address=address) as node:
        assert await node.request("POST", "/Shop/echo", large := "x" * 3_000_000) == large


@pytest.mark.parametrize("prefix", ["", "/restate"])
@pytest.mark.parametrize("name", PROXIES)
async def test_reverse_proxies(site: Site, tmp_path: Path, name: str, prefix: str) -> None:
    """Goal: a worker serves through an HTTP ingress, whose log never gets the token."""
    (port,) = free_ports(1)
    with reverse_proxy(site, tmp_path, name, port, prefix):
        await serves(site, f"https://{HOST}:{port}{prefix}")
        with pytest.raises(ConfigurationError, match=r"HTTP 404.*must forward upgrades"):
            await site.connect(None, address=f"https://{HOST}:{port}/other").__aenter__()
    assert name != "nginx" or token("shop") not in (tmp_path / "access.log").read_text()


async def test_a_proxy_without_backends(site: Site, tmp_path: Path) -> None:
    """Goal: its 404 is an outage, and no wrong address. How: nginx restarts without the route."""
    (port,) = free_ports(1)
    address = f"https://{HOST}:{port}/restate"
    async with site.connect(None, address=address, lazy=True, request_timeout_s=3) as node:
        with reverse_proxy(site, tmp_path, "nginx", port, "/restate"):
            await node._link.until_linked()
        with reverse_proxy(site, tmp_path, "nginx", port, "/gone"):
            await until(lambda: " 404 " in (tmp_path / "access.log").read_text())
            with pytest.raises(NotSentError, match="HTTP 404"):
                await node.request("POST", "/Shop/echo", "")


async def test_a_forward_proxy(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: both kinds of link pass it, and a node that is in direct reach needs none. How: it
    leads a closed port to the node, if it gets the password.
    """
    requests: list[bytes] = []
    tunnels: list[asyncio.Task[None] | None] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tunnels.append(asyncio.current_task())
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        with closing(writer):
            if b64encode(b"ada:p@ss") not in requests[-1]:
                writer.write(b"HTTP/1.1 407 Who\r\n\r\n")
                return
            from_node, to_node = await asyncio.open_connection(HOST, site.port)
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    port, closed = free_ports(2)
    hidden = f"https://{HOST}:{closed}"
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("https_proxy", f"http://ada:p%40ss@{HOST}:{port}")
    # Loopback needs no proxy, but here it stands for another machine.
    monkeypatch.setattr(cluster_sockets, "needs_no_proxy", lambda *_: False)
    async with await asyncio.start_server(tunnel, HOST, port):
        await serves(site, f"{hidden}/restate")
        async with site.connect(None, address=hidden):
            assert requests[-1].startswith(f"CONNECT {HOST}:{closed} ".encode())
        monkeypatch.setenv("https_proxy", f"ada:secret@{HOST}:{port}")
        monkeypatch.setattr(ClusterDialer, "connect_timeout_s", 0)
        with pytest.raises(EmbeddingError, match=r"through HTTPS_PROXY .*407") as caught:
            await site.connect(None, address=hidden).__aenter__()
        assert "secret" not in str(caught.value)
        for excepted, asked in (("", 1), (HOST, 0)):
            requests.clear()
            monkeypatch.setenv("no_proxy", excepted)
            async with site.connect(None):
                assert len(requests) == asked
    await asyncio.gather(*tunnels)


async def test_only_a_websocket_needs_the_extra(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: the slim distribution connects directly, and otherwise names the remedy."""
    monkeypatch.setattr(Extra, "is_installed", False)
    async with site.connect(None):
        with pytest.raises(ConfigurationError, match=r"pip install .*\[websocket\]"):
            await site.connect(None, address=f"https://{HOST}:{site.port}/restate").__aenter__()


async def test_strangers_are_disconnected(site: Site) -> None:
    """Goal: browsers get no WebSocket, and others send only a few bytes without a token."""
    ping = b"\x89\x80mask"
    for request, status, frames in (
        (UPGRADE.replace(b"Host", b"Origin: null\r\nHost"), b"400", b""),
        (UPGRADE.replace(b"x-restate-link", b"other"), b"400", b""),
        (b"GET / HTTP/1.1\r\nHost: \xff\r\n\r\n", b"400", b""),
        (UPGRADE, b"101", b"\x81\x80mask"),
        (UPGRADE, b"101", ping * (UNAUTHENTICATED_BYTES_MAX // len(ping))),
    ):
        context = ssl.create_default_context(cafile=site.ca_file)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # as in a worker
        reader, writer = await asyncio.open_connection(HOST, site.port, ssl=context)
        with closing(writer):
            writer.write(request)
            assert (await reader.readuntil(b"\r\n\r\n")).split()[1] == status
            writer.write(frames + b"\x89\x84\0\0\0\0last" if frames else b"")
            with suppress(ConnectionResetError):
                assert b"last" not in await reader.read()
        with suppress(OSError):
            await writer.wait_closed()
