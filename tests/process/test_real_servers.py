"""Real servers of services, crossed with events. No event of one call harms the calls beside it."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from tests.conventions.sources import ROOT
from tests.manual.test_typescript_page import node_js
from tests.ports import HOST, free_ports
from tests.prerequisites import require
from tests.process.node_processes import NodeProcess, end, eventually, http
from tests.runtime.authority import Authority
from tests.streams.test_real_streams import process
from tests.waiting import WAIT_S_MAX, whole_lines

pytestmark = pytest.mark.process

MANUAL = (ROOT / "docs/building/services.md").read_text("utf-8")
SOURCES = Path(__file__).with_name("servers")
OTHER_CALLS = 3
LARGE_BYTES = 5_000_000
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log off;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t;
  scgi_temp_path t;
  server {{
    listen {host}:{port} ssl {protocol}; ssl_certificate {pem}; ssl_certificate_key {key};
    {location}
  }}
}}
"""
PROXY_PASS = """location / {
  proxy_pass http://127.0.0.1:9080; proxy_http_version 1.1;
  keepalive_timeout 0; client_max_body_size 0;
}"""


def block_of_manual(language: str, beginning: str) -> str:
    [block] = re.findall(rf"```{language}\n({beginning}.*?)```", MANUAL, re.DOTALL)
    return block


# ---------------------------------------------------------------- servers


@dataclass(frozen=True)
class Server:
    command: str
    is_http1: bool = False
    nginx: str = ""
    """The location of an nginx that ends TLS before it."""
    node_keys: tuple[str, ...] = ()


SERVE = "python -m restate serve shop:app --host {host} --port {port}"
UVICORN = "uvicorn shop:app --log-level warning --host {host} --port {port}"
IN_CI = {
    "hypercorn": Server("hypercorn shop:app --workers 0 --bind {host}:{port}"),
    "uvicorn": Server(UVICORN, is_http1=True),
    "uvicorn-http2": Server(f"{UVICORN} --http zttp --http2"),
    "restate-serve": Server(SERVE),
}
OTHERS = {
    "node": Server("{home}/programs/node shop.mjs {port}"),
    "nginx-http1": Server(UVICORN.replace(":app", ":late"), is_http1=True, nginx=PROXY_PASS),
    "nginx-http2": Server(
        SERVE,
        nginx=block_of_manual("nginx", "location"),
        # With TLS, nginx 1.22 holds the head of a 404 until it sends another frame, such as a pong.
        node_keys=('worker.invoker.http2-keep-alive-interval = "1s"',),
    ),
}


def install_sources(home: Path, server: Server) -> None:
    shutil.copytree(SOURCES, home, dirs_exist_ok=True)
    (home / "steps").touch()
    with (home / "shop.py").open("a") as module:
        print(block_of_manual("python", "def with_late_head"), file=module)
        print("late = with_late_head(app)", file=module)
    if "shop.mjs" in server.command:
        require("npm")
        variables = os.environ | {"PATH": node_js(home / "programs")}
        install = ["npm", "install", "--silent", "--prefix", ".", "@restatedev/restate-sdk"]
        subprocess.run(install, cwd=home, env=variables, check=True, timeout=300)


def nginx(
    home: Path, authority: Authority, server: Server, port: int, upstream_port: int
) -> AbstractContextManager[None]:
    require("nginx")
    pem, key = authority.sign("nginx")
    location = server.nginx.replace("127.0.0.1:9080", f"{HOST}:{upstream_port}")
    protocol = "" if server.is_http1 else "http2"
    (home / "nginx.conf").write_text(
        NGINX.format(host=HOST, port=port, protocol=protocol, pem=pem, key=key, location=location)
    )
    command = [str(shutil.which("nginx")), "-p", ".", "-e", "stderr", "-c", "nginx.conf"]
    return process(command, port, home)


@dataclass(frozen=True)
class Shop:
    """A running service, and the node at which it is registered."""

    server: Server
    node: NodeProcess
    home: Path

    def until(self, probe: Callable[[], object], what: str) -> None:
        eventually(probe, WAIT_S_MAX, what, [self.node])

    def steps(self) -> list[str]:
        return whole_lines(self.home / "steps")

    def send(self, handler: str, argument: object) -> str:
        url = f"{self.node.ingress}/Shop/{handler}/send"
        return json.loads(http(url, json.dumps(argument).encode())[1])["invocationId"]

    def begin(self, handler: str, name: str) -> str:
        invocation = self.send(handler, name)
        self.until(lambda: name in self.steps(), f"the step of {name} runs")
        return invocation

    def outcome(self, invocation: str) -> tuple[int, bytes]:
        return http(f"{self.node.ingress}/restate/invocation/{invocation}/attach")

    def control(self, verb: str, invocation: str) -> None:
        request = Request(f"{self.node.admin}/invocations/{invocation}/{verb}", method="PATCH")
        urlopen(request, timeout=WAIT_S_MAX).close()

    def has_failed_with(self, invocation: str, status: int) -> bool:
        """Whether the node has logged that status for an attempt."""
        lines = whole_lines(self.node.log)
        return any(invocation in line and f"answered {status}" in line for line in lines)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@contextmanager
def running_node(home: Path, authority: Authority, server: Server) -> Iterator[NodeProcess]:
    keys = "default-num-partitions = 1", *server.node_keys
    node = NodeProcess(home, "node", keys, variables={"SSL_CERT_FILE": str(authority.file)})
    try:
        yield node.start()
    finally:
        end([node])


@pytest.fixture(
    scope="module",
    params=[
        *(pytest.param(one, id=name, marks=pytest.mark.medium) for name, one in IN_CI.items()),
        *(pytest.param(one, id=name, marks=pytest.mark.slow) for name, one in OTHERS.items()),
    ],
)
def shop(request, authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    server, home = request.param, tmp_path_factory.mktemp("shop")
    install_sources(home, server)
    port, proxy_port = free_ports(2)
    uri = f"https://{HOST}:{proxy_port}" if server.nginx else f"http://{HOST}:{port}"
    with ExitStack() as stack:
        node = stack.enter_context(running_node(home, authority, server))
        command = server.command.format(home=home, host=HOST, port=port).split()
        stack.enter_context(process(command, port, home))
        if server.nginx:
            stack.enter_context(nginx(home, authority, server, proxy_port, port))
        shop = Shop(server, node.wait_ready(), home)
        deployment = json.dumps({"uri": uri, "use_http_11": server.is_http1}).encode()
        shop.until(lambda: http(f"{node.admin}/deployments", deployment)[0] == 201, "registered")
        yield shop


# ---------------------------------------------------------------- events


def refused(shop: Shop, name: str, file: str, status: int, padding_bytes: int = 0) -> None:
    """While the file exists, the call shows the status. Then it completes."""
    (shop.home / file).write_text(str(status))
    try:
        invocation = shop.send("refund", {"name": name, "padding": "x" * padding_bytes})
        shop.until(lambda: shop.has_failed_with(invocation, status), f"{status} is shown")
    finally:
        (shop.home / file).unlink()
    assert shop.outcome(invocation)[0] == 200


def early_refusal(shop: Shop, name: str) -> None:
    refused(shop, name, "status", 429)


def refusal_of_a_large_request(shop: Shop, name: str) -> None:
    """On two servers, the middleware reads the request. Hypercorn would lose its connection. And
    uvicorn would close while nginx still writes, which may turn the 413 into a 502.
    """
    if shop.server in (IN_CI["hypercorn"], OTHERS["nginx-http1"]):
        (shop.home / "reads-on").touch()
    refused(shop, name, "status", 413, LARGE_BYTES)
    (shop.home / "reads-on").unlink(missing_ok=True)


def missing_handler(shop: Shop, name: str) -> None:
    refused(shop, name, "rolled-back", 404)


def large_answer(shop: Shop, name: str) -> None:
    for size in (2_100_000, LARGE_BYTES):
        status, body = shop.outcome(shop.send("report", {"name": f"{name}-{size}", "size": size}))
        assert (status, len(body)) == (200, size + 2)


def cancellation(shop: Shop, name: str) -> None:
    for verb, handler in ("cancel", "remind"), ("kill", "pay"):
        invocation = shop.begin(handler, f"{name}-{verb}")
        shop.control(verb, invocation)
        assert shop.outcome(invocation)[0] == 409


@pytest.mark.slow_after(3)
@pytest.mark.parametrize(
    "event",
    [early_refusal, refusal_of_a_large_request, missing_handler, large_answer, cancellation],
)
def test_other_calls_go_on(shop: Shop, event: Callable[[Shop, str], None]) -> None:
    """Goal: each step runs once, and each call gets its answer. How: other calls are within a step
    during the event, and a further one follows it.
    """
    names = [f"beside-{event.__name__}-{number}" for number in range(OTHER_CALLS + 1)]
    earlier_steps = len(shop.steps())
    calls = [shop.begin("pay", name) for name in names[:-1]]
    event(shop, event.__name__)
    calls.append(shop.begin("pay", names[-1]))
    for name, invocation in zip(names, calls, strict=True):
        (shop.home / name).touch()
        assert shop.outcome(invocation) == (200, json.dumps(name).encode())
    steps = shop.steps()[earlier_steps:]
    assert len(steps) > len(names) and sorted(steps) == sorted(set(steps))
