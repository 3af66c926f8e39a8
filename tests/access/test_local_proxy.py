"""nginx on the node's machine, before each port and at each of the machine's addresses."""

from __future__ import annotations

import json
from itertools import product
from pathlib import Path

import pytest

from tests.access.test_strangers import run_in_namespace

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.needs("namespaces", "nginx")]

TRUSTED, STRANGER = "10.1.0.9", "10.9.0.9"
"""Two addresses of the other machine."""
PORTS = {"fabric": (5122, "/metrics"), "admin": (9070, "/services"), "ingress": (8080, "/S/h")}
UPSTREAMS = {
    "loopback": "proxy_pass http://127.0.0.1:{port};",
    "loopback of IPv6": "proxy_pass http://[::1]:{port};",
    "network": "proxy_pass http://10.0.0.5:{port};",
    "second address": "proxy_pass http://10.0.0.6:{port};",
    "from the second address": "proxy_pass http://10.0.0.5:{port}; proxy_bind 10.0.0.6;",
    "IPv6": "proxy_pass http://[fd00::5]:{port};",
}
SOCKET = "proxy_pass http://unix:restate-data/n/{name}.sock:;"
HEADERS = {
    "X-Forwarded-For": "$proxy_add_x_forwarded_for",
    "X-Real-IP": "$remote_addr",
    "Forwarded": """'for="$remote_addr"'""",
}
UPGRADE = """proxy_pass http://127.0.0.1:9072; proxy_http_version 1.1;
proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;"""
NGINX = """daemon off; user root; master_process off; pid nginx.pid; events {{}}
http {{ access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t;
uwsgi_temp_path t; scgi_temp_path t; {servers} }}"""
CLIENT = """
import json, restate_node.embedding, sys, urllib.error, urllib.request

def is_served(port, path):
    url = f"http://{sys.argv[1].removesuffix('9')}5:{port}{path}"
    try:
        if path == "/link":
            with restate_node.connect(None, url) as node:
                return bool(node.admin("GET", "/services"))
        return bool(urllib.request.urlopen(url))
    except restate_node.embedding.ConfigurationError as error:
        assert "trusted-networks" in str(error), error
        return False
    except urllib.error.HTTPError as error:
        assert error.status in (401, 403, 404), error
        return error.status == 404

print(json.dumps([is_served(*one) for one in json.load(open("requests.json"))]))
"""
SCRIPT = f"""
set -ex
ip link set lo up
unshare -n sleep 600 & there="nsenter -n -t $!"
until [ "$(readlink /proc/$!/ns/net)" != "$(readlink /proc/self/ns/net)" ]; do sleep 0.1; done
ip link add here type veth peer name there netns $!
for ip in 10.0.0.5 10.0.0.6 10.1.0.5 10.9.0.5; do ip address add $ip/24 dev here; done
ip address add fd00::5/64 dev here nodad; ip link set here up
for ip in {TRUSTED} {STRANGER}; do $there ip address add $ip/24 dev there; done
$there ip link set there up
restate-node -c node.toml > node.log 2>&1 &
nginx -p . -e stderr -c nginx.conf &
until grep -q ' serving ' node.log && [ -e nginx.pid ]; do sleep 0.2; done
for ip in {TRUSTED} {STRANGER}; do $there python client.py $ip > $ip.json; done
"""


@pytest.mark.parametrize("lists_proxy", [False, True])
def test_a_proxy_counts_as_its_client(tmp_path: Path, lists_proxy: bool) -> None:
    """Goal: a stranger gets in only if the proxy is listed, although the machine's own network is
    trusted. How: one server block for each port, upstream and header.
    """
    rows = {}
    for (name, (port, path)), (header, value) in product(PORTS.items(), HEADERS.items()):
        for way, upstream in (UPSTREAMS | {"socket": SOCKET}).items():
            block = f"{upstream.format(port=port, name=name)} proxy_set_header {header} {value};"
            rows[name, way, header] = block, path
    for header, value in HEADERS.items():
        rows["workers", "loopback", header] = (
            f"{UPGRADE} proxy_set_header {header} {value};",
            "/link",
        )
    rows[unnamed := ("workers", "loopback", None)] = UPGRADE, "/link"
    numbered = list(enumerate(rows.values(), 8100))
    servers = (f"server {{ listen {n}; location / {{ {block} }} }}" for n, (block, _) in numbered)
    networks = ["10.0.0.0/24", "10.1.0.0/24", "fd00::/64", *["127.0.0.1", "::1"] * lists_proxy]
    options = 'node-name = "n"\ndefault-num-partitions = 1\nworkers.bind-port = 9072\n'
    options += f'advertised-host = "127.0.0.1"\ntrusted-networks = {json.dumps(networks)}'
    (tmp_path / "node.toml").write_text(options)
    (tmp_path / "nginx.conf").write_text(NGINX.format(servers="\n".join(servers)))
    (tmp_path / "requests.json").write_text(json.dumps([(n, path) for n, (_, path) in numbered]))
    (tmp_path / "client.py").write_text(CLIENT)

    assert run_in_namespace(SCRIPT, tmp_path) == 0

    def served(client: str) -> set[tuple[str, str, str | None]]:
        answers = json.loads((tmp_path / f"{client}.json").read_text())
        return {row for row, is_served in zip(rows, answers, strict=True) if is_served}

    assert served(TRUSTED) == (rows.keys() if lists_proxy else rows.keys() - {unnamed})
    assert served(STRANGER) == (rows.keys() if lists_proxy else set())
