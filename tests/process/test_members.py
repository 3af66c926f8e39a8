"""Several members on one host, with real processes."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import httpx
import pytest
import restate
from prometheus_client.parser import text_string_to_metric_families

from restate_node.node.members.setup import PORT_STEP
from restate_node.runtime.trust_store import client_context
from restate_node.types.cluster.cluster_secret import ClusterSecret
from tests.diagnosis.doctor_calls import be_healthy, first_finding, follow
from tests.process.counting_load import CountingLoad
from tests.process.node_processes import (
    HOST,
    WITH_SECRET,
    NodeProcess,
    end,
    eventually,
    http,
    run,
)
from tests.process.sdk_services import serve_here
from tests.runtime.authority import Authority
from tests.waiting import whole_lines

pytestmark = [pytest.mark.process, pytest.mark.medium]

KEYS = ("default-num-partitions = 4", "use-random-ports = true")


@pytest.fixture
def node(tmp_path):
    node = NodeProcess(tmp_path, "n1", [*KEYS, "members = 2"])
    yield node
    end([node])


def set_members(node: NodeProcess, count: int) -> NodeProcess:
    node.keys = [*(key for key in node.keys if not key.startswith("members")), f"members = {count}"]
    return node


def pids(node: NodeProcess, member: int) -> list[int]:
    """Of all processes of this member that have served."""
    lines = [line for line in whole_lines(node.log) if f"member={member}" in line]
    return [
        int(found[1]) for line in lines if (found := re.search(r"member serves pid=(\d+)", line))
    ]


def kill_member(node: NodeProcess, member: int) -> None:
    """Returns when its successor serves."""
    before = pids(node, member)
    assert not has_ended(before[-1]), node.log.read_text()
    os.kill(before[-1], signal.SIGKILL)
    eventually(lambda: len(pids(node, member)) > len(before), 60, "a successor serves", [node])


def has_ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] == "Z"
    except OSError:
        return True


def names(node: NodeProcess) -> list[str]:
    return [one["name"] for one in node.ctl_json("status")["nodes"]]


def samples(node: NodeProcess, name: str, **labels: str) -> dict[str, float]:
    """The sums of a metric by node, from one scrape of the first member."""
    token = ClusterSecret(*WITH_SECRET.values()).code("monitoring").hex()
    headers = {"authorization": f"Bearer {token}"}
    page = httpx.get(f"{node.address}metrics", headers=headers, timeout=60, trust_env=False).text
    families = list(text_string_to_metric_families(page))
    assert len({family.name for family in families}) == len(families)
    found: dict[str, float] = {}
    for sample in (one for family in families for one in family.samples if one.name == name):
        owner = sample.labels.get("node_name", "")
        if labels.items() <= sample.labels.items():
            found[owner] = found.get(owner, 0) + sample.value
    return found


def ask(connection: HTTPConnection, path: str) -> int:
    connection.request("GET", path)
    with connection.getresponse() as response:
        response.read()
        return response.status


def test_two_members_are_one_server(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: both serve the port with the same services and tokens, one scrape has both, a dead one
    returns, and lowering keeps the data. How: one node through all of that, under load.
    """
    node.variables = WITH_SECRET
    node.start().wait_ready()
    (load := CountingLoad([node], 4)).start()
    load.wait_for_calls(20)
    assert set(samples(node, "restate_ingress_requests_total")) == {"n1", "n1/member-2"}
    assert set(samples(node, "process_cpu_seconds_total")) == {"", "n1/member-2"}
    eventually(lambda: samples(node, "restate_ingress_processes") == {"n1": 1}, 30, "one", [node])
    assert "on 1 host" in node.ctl("config", "set", "--replication", "2").err
    kill_member(node, 2)
    load.wait_for_calls(20)
    load.stop()

    tokens = tmp_path / "tokens.toml"
    assert node.ctl("tokens", "create", "a", "--role", "invoke", "--file", str(tokens)).code == 0
    node.tables = ['ingress.auth-mode = "require"', f'auth.tokens-file = "{tokens}"']
    with ExitStack() as stack:
        clients = [HTTPConnection(HOST, node.ingress_port, timeout=30) for _ in range(4)]
        for client in clients:
            assert ask(stack.enter_context(closing(client)), "/restate/health") == 200
        node.write_config()
        eventually(lambda: {ask(one, "/No/such") for one in clients} == {401}, 30, "401", [node])
    assert node.terminate().code == 0 and has_ended(pids(node, 2)[-1])

    node.tables = []
    set_members(node, 1).start().wait_ready()
    eventually(lambda: not list((node.data / "n1").glob("member-*")), 60, "it retires", [node])
    assert names(node) == ["n1"] and load.counted() == load.called
    assert " ERROR " not in node.log.read_text()
    assert_lines_name_their_node(node)


def assert_lines_name_their_node(node: NodeProcess) -> None:
    lines = [line for line in whole_lines(node.log) if re.match(r"\S+Z (INFO|WARN)", line)]
    assert lines and all(" node=" in line for line in lines)
    for member, own in ((1, r"n1|N1(:\d+)?"), (2, r"n1/member-2|N2(:\d+)?")):
        for line in (line for line in lines if f" member={member}" in line):
            *_, name = re.findall(r" (?:node|logged_by)=(\S+)", line)
            assert re.fullmatch(own, name), line


@pytest.mark.slow
def test_mistakes_stop_the_start(tmp_path: Path) -> None:
    """Goal: one line that says what to change. How: options, and a port in use."""
    command = ["restate-node", "--base-dir", str(tmp_path), "--members"]
    assert "need the role" in run([*command, "auto", "--roles", "admin"]).refused()
    with socket.create_server((HOST, 0)) as taken:
        ports = ["--bind-address", f"{HOST}:{taken.getsockname()[1] - PORT_STEP}"]
        assert "bind-port" in run([*command, "2", "--roles", "worker", *ports]).refused()


@pytest.mark.slow
def test_twenty_kills_lose_and_double_nothing(node: NodeProcess) -> None:
    """Goal: kill -9 of any member under load. How: each of three in turn; the others end with
    the first.
    """
    set_members(node, 3).start().wait_ready()
    (load := CountingLoad([node], 8)).start()
    for kill in range(20):
        load.wait_for_calls(30)
        if member := (0, 2, 3)[kill % 3]:
            kill_member(node, member)
            continue
        node.kill()
        others = [pids(node, 2)[-1], pids(node, 3)[-1]]
        eventually(lambda ids=others: all(map(has_ended, ids)), 60, "the others end")
        node.start().wait_ready()
    load.stop()
    assert load.counted() == load.called
    assert "\n\n" not in node.log.read_text(), "two members have written one line"
    be_healthy(node)


@pytest.mark.slow
def test_an_interrupted_lowering_ends_even_if_raised_again(node: NodeProcess) -> None:
    """Goal: no member stays half retired. How: raise, lower, kill -9 after the first step, and
    raise again.
    """
    set_members(node, 1).start().wait_ready()
    (load := CountingLoad([node], 4)).start()
    for count in (3, 1):
        load.wait_for_calls(30)
        be_healthy(node)
        assert node.terminate().code == 0
        set_members(node, count).start().wait_ready()
    eventually(lambda: "step=drain" in node.log.read_text(), 60, "the first step", [node])
    node.kill()
    set_members(node, 2).start().wait_ready()

    def leaders() -> list[tuple[str, int]]:
        return [(one["name"], one["leader"]) for one in node.ctl_json("status")["nodes"]]

    eventually(lambda: not list((node.data / "n1").glob("*.retiring")), 90, "both retire", [node])
    eventually(lambda: leaders() == [("n1", 2), ("n1/member-2", 2)], 90, "a new one leads", [node])
    load.stop()
    assert load.counted() == load.called
    be_healthy(node)


@pytest.mark.slow
def test_members_use_tls_and_stop_together(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: TLS and the secret, for clients and between members; a new service is on both at once;
    and a stop answers the clients of both. How: a call that never ends on each of two
    connections.
    """
    authority = Authority(tmp_path)
    authority.sign("node")
    node.scheme, node.tables = (
        "https",
        [
            'cluster-secret = "a secret for one host"',
            'admin.tls-mode = "off"',
            'tls.mode = "require"',
            f'tls.ca-files = ["{authority.file}"]',
            f'tls.cert-file = "{tmp_path}/node.pem"',
            f'tls.key-file = "{tmp_path}/node.key"',
        ],
    )
    node.start().wait_ready()
    trust = client_context(str(authority.file))
    clients = [HTTPSConnection(HOST, node.ingress_port, timeout=30, context=trust) for _ in "12"]
    with closing(clients[0]), closing(clients[1]):
        assert [ask(client, "/counter/k/add/send") for client in clients] == [404, 404]
        node.register_counter()
        assert [ask(client, "/counter/k/add/send") for client in clients] == [202, 202]
        for client in clients:
            client.request("GET", "/counter/k/add")
        assert node.terminate().code == 0
        assert all(b"this node is stopping" in one.getresponse().read() for one in clients)
    assert "member ended" not in node.log.read_text() and len(pids(node, 2)) == 1


@pytest.mark.slow
def test_a_backup_is_restored_set_members(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: all members upload, and get restored partitions. How: lose the only host."""
    url = f"file://{tmp_path}/backup"
    node.tables = [f'backup.destination = "{url}"']
    node.start().wait_ready()
    (load := CountingLoad([node], 4)).start()
    load.wait_for_calls(40)
    load.stop()
    assert node.ctl("backup", "create").code == 0
    node.kill()
    new = NodeProcess(tmp_path / "new", "m1", [*node.keys, f'restore-from = "{url}"'])
    try:
        assert new.start().wait_ready().ctl("release").code == 0
        load.nodes = [new]
        assert load.counted() == load.called and names(new) == ["m1", "m1/member-2"]
        be_healthy(new)
    finally:
        end([new])


@pytest.mark.slow
def test_a_cluster_loses_a_host_with_all_its_members(tmp_path: Path) -> None:
    """Goal: two copies survive it, `doctor` names it once, and its remedy retires the host."""
    hosts = [NodeProcess(tmp_path, f"n{number}") for number in (1, 2, 3)]
    addresses = ", ".join(f'"{host.address}"' for host in hosts)
    for host in hosts:
        host.keys = [*KEYS, "members = 2", "default-replication = 2"]
        host.tables = [f"metadata-client.addresses = [{addresses}]"]
    try:
        for host in [host.start() for host in hosts]:
            host.wait_ready()
        (load := CountingLoad(hosts, 4)).start()
        be_healthy(hosts[0])
        assert names(hosts[0])[1::2] == [f"{name}/member-2" for name in names(hosts[0])[::2]]
        hosts[2].kill()
        load.wait_for_calls(40)
        finding = first_finding(hosts[0], "node-down", "warning")
        assert "(all members of n3) are down" in finding["summary"]
        assert "with its further members" in follow(hosts[0], finding)
        load.stop()
        assert load.counted() == load.called and len(names(hosts[0])) == 4
    finally:
        end(hosts)


@pytest.mark.slow
def test_one_command_repairs_a_host_with_an_empty_disk(tmp_path: Path) -> None:
    """Goal: also its further members, and the host is ready only then. How: follow `doctor`."""
    nodes = [NodeProcess(tmp_path, f"n{number}") for number in (1, 2, 3)]
    first, _, third = nodes
    seeds = f'metadata-client.addresses = ["{first.address}"]'

    def statuses() -> set[int]:
        """Connections go to the members in turn."""
        return {http(f"{third.ingress}/restate/health?ready")[0] for _ in range(4)}

    try:
        for node in nodes:
            node.keys = [*KEYS, seeds, "default-replication = 2"]
            set_members(node, 2 if node is third else 1).start().wait_ready()
        be_healthy(first)
        third.terminate()
        shutil.rmtree(third.data / third.name)
        third.start().wait_ready()
        finding = first_finding(first, "log-data-lost", "warning")
        assert len(finding["subjects"]) == 2 and statuses() == {503}
        follow(first, finding)
        eventually(lambda: statuses() == {200}, 60, "the host is ready", nodes)
        be_healthy(first)
    finally:
        end(nodes)


@pytest.mark.slow
def test_members_share_the_rate_of_their_node(node: NodeProcess) -> None:
    """Goal: two members do not double a throttle. How: calls on the partitions of both."""
    began_s, counter = list[float](), restate.VirtualObject("Counter")

    @counter.handler()
    async def add(ctx: restate.ObjectContext, _: int) -> None:
        began_s.append(time.monotonic())

    def leaders() -> set[str]:
        return set(samples(node, "restate_invoker_invocation_tasks_total", status="started"))

    node.tables = ['worker.invoker.invocation-throttling = {rate = "5/s", capacity = 1}']
    be_healthy(node.start().wait_ready())
    body = json.dumps({"uri": serve_here(counter)}).encode()
    assert http(f"{node.admin}/deployments", body)[0] == 201
    sent_s = time.monotonic()
    for key in range(30):
        assert http(f"{node.ingress}/Counter/{key}/add/send", b"1")[0] == 202
    eventually(lambda: len(began_s) == 30, 60, "all calls have begun", [node])
    assert max(began_s) - sent_s > 29 / 5
    assert leaders() == {"n1", "n1/member-2"}
