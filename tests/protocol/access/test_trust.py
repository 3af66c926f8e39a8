"""Who may use a port without credentials: a table of requests, and the refusal of each."""

from __future__ import annotations

import pytest

from restate_node.node.config.loading import load_config
from restate_node.protocol.access.trust import Trust

OPTIONS = """
trusted-networks = ["10.0.0.0/24", "fd00::/64", "127.0.0.2", "172.16.0.0/24"]
admin.allowed-hosts = ["admin.example.com"]
ingress.allowed-hosts = ["*.shop.example"]
"""
HERE, PEER, STRANGER, SOCKET = "127.0.0.1", "10.0.0.7", "192.0.2.9", "ingress.sock"
SERVER, OWN = "172.16.0.1", "10.0.0.5"
NODE_26 = {"host": "restate.prod.svc", "accept-language": "*", "user-agent": "node"}
ADDRESS, NAME, PAGE = "RESTATE_TRUSTED_NETWORKS=", "refuses the name", "refuses pages of"
EVIL, PROXIED = "https://evil.example", "the clients of a proxy"
BROWSER = {"user-agent": "Mozilla/5.0"}
TABLE = [
    # The address.
    ("ingress", HERE, {}, None),
    ("ingress", "::1", {"host": "[::1]:8080"}, None),
    ("ingress", "172.16.0.1", {"host": "172.16.0.1:8080"}, None),
    ("ingress", PEER, {}, None),
    ("ingress", f"::ffff:{PEER}", {}, None),
    ("ingress", "fd00::7", {}, None),
    ("ingress", "fd01::7", {}, ADDRESS + "fd01::7"),
    ("admin", STRANGER, {}, ADDRESS + STRANGER),
    ("fabric", STRANGER, {"x-forwarded-for": HERE}, ADDRESS + STRANGER),
    # A proxy on this machine.
    ("ingress", HERE, {"x-forwarded-for": STRANGER}, PROXIED),
    ("admin", HERE, {"x-forwarded-for": f"{HERE}, {STRANGER}"}, PROXIED),
    ("admin", HERE, {"x-forwarded-for": HERE, "x-real-ip": STRANGER}, PROXIED),
    ("admin", HERE, {"forwarded": 'for="[fd01::7]:80";proto=http'}, PROXIED),
    ("admin", HERE, {"x-forwarded-for": "unknown"}, PROXIED),
    ("admin", HERE, {"x-forwarded-for": f"{STRANGER}, {OWN}, {HERE}"}, f"add '{STRANGER}'"),
    ("admin", HERE, {"x-forwarded-for": STRANGER, "X-Forwarded-For": HERE}, PROXIED),  # Two lines.
    ("admin", HERE, {"x-forwarded-for": f"{STRANGER}, {PEER}, {HERE}"}, None),
    ("admin", HERE, {"x-forwarded-for": f"{HERE}, {HERE}"}, None),
    ("admin", HERE, {"x-forwarded-for": f"{STRANGER}, {PEER}:80"}, None),
    ("admin", HERE, {"forwarded": 'For="[fd00::7]:80";proto=http'}, None),
    ("admin", HERE, {"x-real-ip": "::1"}, None),
    ("admin", "127.0.0.2", {"x-forwarded-for": STRANGER}, None),
    ("admin", PEER, {"x-forwarded-for": STRANGER}, None),
    ("admin", SERVER, {"x-forwarded-for": STRANGER}, "or 127.0.0.1 for all"),
    ("admin", OWN, {"x-forwarded-for": STRANGER}, PROXIED),
    ("admin", OWN, {"x-forwarded-for": PEER}, None),
    ("admin", OWN, {"x-forwarded-for": SERVER}, None),
    ("admin", HERE, {"x-forwarded-for": f"::ffff:{STRANGER}"}, f"add '{STRANGER}'"),
    ("ingress", SOCKET, {"host": "shop.example", "origin": EVIL}, None),
    ("ingress", SOCKET, {"x-forwarded-for": PEER}, None),
    ("admin", SOCKET, {"x-forwarded-for": STRANGER}, PROXIED),
    # The header Host.
    ("admin", HERE, {"host": "evil.example:9070"}, NAME),
    ("admin", HERE, {"host": "localhost.evil.example"}, NAME),
    ("fabric", "::1", {"host": "evil.example:5122"}, NAME),
    ("fabric", HERE, {"host": "node-1.example.com:5122", "te": "trailers"}, None),
    ("admin", HERE, {"host": "Admin.Example.COM."}, None),
    ("admin", HERE, {"host": "restate-1:9070"}, None),
    ("admin", HERE, {"host": "host.docker.internal:9070"}, None),
    ("ingress", HERE, {"host": "admin.example.com"}, NAME),
    ("admin", PEER, {"host": "restate.prod.svc"}, None),
    ("admin", PEER, {"host": "evil.example", "accept-language": "en"}, NAME),
    ("admin", PEER, {"host": "evil.example", "origin": "http://evil.example"}, NAME),
    ("ingress", PEER, NODE_26 | {"method": "POST"}, None),
    ("admin", PEER, NODE_26 | {"method": "DELETE"}, None),
    ("ingress", PEER, NODE_26 | {"method": "POST", "origin": "null"}, NAME),
    ("ingress", PEER, NODE_26 | {"method": "POST", "accept-language": "en"}, NAME),
    ("admin", PEER, NODE_26, NAME),  # A page can send the same GET.
    # The page.
    ("ingress", HERE, {"origin": EVIL}, PAGE),
    ("ingress", PEER, {"origin": EVIL}, PAGE),
    ("ingress", HERE, {"origin": "http://192.168.1.5"}, PAGE),
    ("ingress", HERE, {"origin": "null"}, "must name its web page"),
    ("ingress", HERE, {"origin": "http://localhost:3000"}, None),
    ("ingress", HERE, {"origin": "https://www.shop.example"}, None),
    ("ingress", HERE, {"origin": "https://www.shop.example.evil.example"}, PAGE),
    ("ingress", HERE, {"referer": f"{EVIL}/image.html"} | BROWSER, PAGE),
    ("ingress", HERE, {"sec-fetch-site": "cross-site"} | BROWSER, "must name its web page"),
    ("ingress", HERE, {"sec-fetch-site": "none"} | BROWSER, None),
    ("ingress", PEER, {"accept-language": "en"} | BROWSER, "must name its web page"),
    ("ingress", HERE, {"accept-language": "*", "user-agent": "Deno/2.8.0"}, None),
    ("ingress", HERE, {"accept-language": "*", "sec-fetch-mode": "cors"}, None),
    ("admin", HERE, {"origin": "https://www.shop.example"}, PAGE),
    ("admin", HERE, {"referer": f"{EVIL}/link.html"}, None),
    ("fabric", HERE, {"origin": EVIL}, PAGE),
]


@pytest.mark.parametrize(("port", "client", "headers", "refusal"), TABLE)
def test_requests(port: str, client: str, headers: dict[str, str], refusal: str | None) -> None:
    """Goal: this machine and trusted networks get in, but no stranger's page. How: the table."""
    options = load_config(["-c", "node.toml"], {}, lambda _: OPTIONS, "some-host").options
    fields = [
        (k.lower().encode(), v.encode()) for k, v in ({"host": "localhost"} | headers).items()
    ]
    request = {"client": (client, 1), "server": (SERVER, 2), "headers": fields}
    request["method"] = headers.get("method", "GET")
    if client == SOCKET:
        request |= {"client": None, "server": (SOCKET, None)}
    objection = Trust(options, port, OWN.__eq__).objection(request)
    assert objection is None if refusal is None else refusal in objection
