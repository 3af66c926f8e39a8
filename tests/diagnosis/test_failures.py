"""Failures of real nodes: one call of `doctor` names each cause, and its remedy fixes it."""

from __future__ import annotations

import json
import os
import shutil
import signal
import urllib.request
from collections.abc import Iterator
from contextlib import closing, nullcontext
from datetime import timedelta
from pathlib import Path

import pytest
import restate

from tests.chaos.cluster import Cluster as RelayedCluster
from tests.diagnosis.doctor_calls import WITHIN_S, be_healthy, first_finding, follow
from tests.operations.test_bad_repositories import object_store
from tests.ports import free_ports
from tests.process.node_processes import (
    HOST,
    PROGRAMS,
    NodeProcess,
    end,
    eventually,
    http,
)
from tests.process.sdk_services import serve_here, serving
from tests.runtime.authority import Authority
from tests.web_ui.shop import cluster

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[NodeProcess]]:
    with cluster(tmp_path, 3) as started:
        be_healthy(started[0])
        yield started


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """Not started."""
    made = NodeProcess(tmp_path, "node-1", ["default-num-partitions = 2"])
    yield made
    end([made])


def ask(method: str, url: str, body: object = None) -> tuple[int, str]:
    request = urllib.request.Request(url, json.dumps(body).encode(), method=method)
    request.add_header("content-type", "application/json")
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def test_nodes_that_are_dead_or_paused(nodes: list[NodeProcess]) -> None:
    """Goal: one finding for each, within 5 s. How: kill one, pause one, and kill two."""
    first, second, third = nodes
    third.kill()
    assert "(node-3) is down" in first_finding(first, "node-down", "warning")["summary"]
    be_healthy(third.start().wait_ready())
    third.running.send_signal(signal.SIGSTOP)
    finding = first_finding(first, "node-unresponsive", "warning")
    assert "(node-3) does not answer" in finding["summary"]
    print(f"doctor took {first.ctl('doctor').seconds:.1f} s beside a paused node")
    third.running.send_signal(signal.SIGCONT)
    be_healthy(first)
    end([second, third])
    finding = first_finding(first, "node-down", "error")
    assert "no call succeeds" in finding["summary"] and "recover" in finding["remedy"]["command"]
    second.start(), third.start()
    be_healthy(first)


def test_a_wiped_disk(nodes: list[NodeProcess]) -> None:
    """Goal: the remedy restores records and vote. How: do what it says."""
    first, _, third = nodes
    third.kill()
    shutil.rmtree(third.data / third.name)
    third.start().wait_ready()
    finding = first_finding(first, "log-data-lost", "warning")
    probes = (f"{third.address}ready", f"{third.ingress}/restate/health", f"{third.admin}/health")
    assert [http(url)[0] for url in probes] == [503] * 3
    follow(first, finding)
    eventually(lambda: all(http(url)[0] == 200 for url in probes), WITHIN_S, "it is ready", nodes)
    be_healthy(first)


def test_a_replication_above_the_living_nodes(nodes: list[NodeProcess]) -> None:
    """Goal: the remedy gets calls going while the node stays dead. How: three copies."""
    first, _, third = nodes
    assert first.ctl("config", "set", "--replication", "3").code == 0
    be_healthy(first)
    third.kill()
    follow(first, first_finding(first, "replication-too-high", "error"))
    first_finding(first, "node-down", "warning")
    eventually(lambda: first.patch_state("key", b"1") == 202, WITHIN_S, "a write", nodes)


def test_a_cut_link_and_a_node_that_is_cut_off(tmp_path: Path) -> None:
    """Goal: both are named, although all nodes answer the operator. How: relays."""
    with closing(RelayedCluster(tmp_path)) as relayed:
        first, second, third = (relayed.add_node() for _ in range(3))
        for member in relayed.joined:
            relayed.start(member)
        be_healthy(first)
        relayed.cut(third, [second])
        assert len(first_finding(first, "link-broken", "warning")["subjects"]) == 2
        relayed.cut(third, [first, second])
        for asked in (first, third):
            assert "(node-3) is cut" in first_finding(asked, "node-cut-off", "warning")["summary"]
        relayed.cut(third, [])
        be_healthy(first)


def test_a_trim_gap_without_a_snapshot(tmp_path: Path) -> None:
    """Goal: the remedy starts the parked replicas. How: trim by hand, and remove the stores."""
    (repository := tmp_path / "snapshots").mkdir()
    keys = (
        f'worker.snapshots.destination = "file://{repository}"',
        "worker.snapshots.snapshot-interval-num-records = 1000000",
        "worker.snapshots.from-peers = false",
    )
    with cluster(tmp_path, 2, *keys, partitions=1) as [first, second]:
        be_healthy(first)
        assert [first.patch_state("key", b"1") for _ in range(5)] == [202] * 5
        second.terminate()
        shutil.rmtree(second.data / second.name / "db")
        second.keys = [*second.keys, 'roles = ["log-server", "metadata-server"]']
        second.start().wait_ready()
        trim = ("logs", "trim", "0", "--trim-point", "3")
        eventually(lambda: first.ctl(*trim).code == 0, WITHIN_S, "a trim", [first])
        second.terminate()
        second.keys = second.keys[:-1]
        second.start().wait_ready()
        follow(first, first_finding(first, "replica-parked", "warning"))
        be_healthy(first)


@pytest.mark.parametrize(("has_wrong_key", "words"), [(False, "connect"), (True, "AccessKeyId")])
def test_a_repository_that_fails(node: NodeProcess, has_wrong_key: bool, words: str) -> None:
    """Goal: the finding has the reason, and ends. How: no S3 service, or one with other keys."""
    (port,) = free_ports(1)
    node.tables = [
        "[worker.snapshots]",
        'destination = "s3://snapshots/prefix"',
        'snapshot-interval = "1h"',
        'aws-region = "us-east-1"',
        'aws-access-key-id = "unknown"',
        'aws-secret-access-key = "secret"',
        "aws-allow-http = true",
        f'aws-endpoint-url = "http://{HOST}:{port}"',
        "object-store-retry-policy.max-attempts = 2",
    ]
    with object_store(port, closed=True) if has_wrong_key else nullcontext():
        finding = first_finding(node.start().wait_ready(), "repository-fails", "warning")
    assert words in finding["summary"]
    with object_store(port, closed=False):
        follow(node, finding)
        be_healthy(node)


def test_failures_of_services(node: NodeProcess) -> None:
    """Goal: a dead service, changed code, a held key and a limit of 0 are each named. How: one
    after the other, at one node.
    """
    shop, code = restate.VirtualObject("Shop"), {"is_new": False}

    @shop.handler(inactivity_timeout=timedelta(milliseconds=100))
    async def order(ctx: restate.ObjectContext, seconds: int) -> None:
        if code["is_new"]:
            ctx.set("changed", True)
        await ctx.sleep(timedelta(seconds=seconds))

    def send(path: str, seconds: int) -> str:
        return json.loads(ask("POST", f"{node.ingress}/{path}", seconds)[1])["invocationId"]

    be_healthy(node.start().wait_ready())
    with serving(shop) as gone:
        deployment = json.loads(ask("POST", f"{node.admin}/deployments", {"uri": gone})[1])["id"]
    send("Shop/a/order/send", 0)
    finding = first_finding(node, "deployment-fails", "error")
    uri = serve_here(shop)
    assert gone in finding["summary"] and "refused" in follow(node, finding)
    assert ask("PATCH", f"{node.admin}/deployments/{deployment}", {"uri": uri})[0] == 200
    be_healthy(node)

    changed = send("Shop/b/order/send", 3)
    eventually(lambda: "timer" in node.ctl("why", "invocation", changed).out, WITHIN_S, "a sleep")
    code["is_new"] = True
    assert changed in first_finding(node, "journal-mismatch", "warning")["subjects"]
    code["is_new"] = False
    be_healthy(node)

    holder = send("Shop/c/order/send", 3600)
    send("Shop/c/order/send", 0)
    assert ask("PATCH", f"{node.admin}/invocations/{holder}/pause")[0] in (200, 202)
    finding = first_finding(node, "key-held", "warning")
    assert f"{holder} is paused and holds Shop/c" in finding["summary"]
    assert "resume" in follow(node, finding)
    assert ask("PATCH", f"{node.admin}/invocations/{holder}/kill")[0] in (200, 202)
    be_healthy(node)

    rule = [{"pattern": "t", "limits": {"concurrency": 0}}]
    status, refusal = ask("PUT", f"{node.admin}/limits/rules", rule)
    assert status == 422 and "pause their queue" in refusal
    send("restate/scope/t/send/Shop/d/order", 3600)
    query = json.dumps({"query": "select id from sys_vqueue_meta"}).encode()
    request = urllib.request.Request(f"{node.admin}/query", query, {"accept": "application/json"})
    with urllib.request.urlopen(request) as answer:
        (queue,) = (row["id"] for row in json.load(answer)["rows"])
    assert ask("POST", f"{node.admin}/vqueues/{queue}/pause")[0] == 202
    send("restate/scope/t/send/Shop/d/order", 0)
    assert first_finding(node, "queue-paused", "note")["subjects"] == [queue]


def test_a_certificate_that_expires(node: NodeProcess, tmp_path: Path) -> None:
    """Goal: a warning before the end, which new files end. How: files for one day, and then for
    ninety.
    """
    authority = Authority(tmp_path, days=90)
    authority.days = 1
    certificate, key = authority.sign("node")
    node.scheme, trust = "https", ("--tls-ca", str(authority.file))
    node.tables = ["[tls]", 'mode = "require"', 'refresh-interval = "1s"']
    node.tables += [
        f'cert-file = "{certificate}"',
        f'key-file = "{key}"',
        f'ca-files = ["{authority.file}"]',
    ]
    finding = first_finding(node.start().wait_ready(), "certificate-expires", "warning", *trust)
    assert "expires in 24 h" in finding["summary"] and "expires soon" in node.log.read_text()
    authority.days = 90
    authority.sign("node")
    be_healthy(node, *trust)


@pytest.mark.needs("namespaces")
def test_a_disk_that_fills(node: NodeProcess) -> None:
    """Goal: a warning at 93 %, an error when it is full, and health when there is space. How: a
    small file system, which only the node's own namespace has.
    """
    node.data.mkdir(parents=True)
    mount = f'mount -t tmpfs -o size=1g tmpfs {node.data} && exec {PROGRAMS}/restate-node "$@"'
    node.program = (str(shutil.which("unshare")), "-rm", "sh", "-c", mount, "sh")
    be_healthy(node.start().wait_ready())
    disk = Path(f"/proc/{node.running.pid}/root{node.data}")
    with (disk / "filler").open("wb") as filler:
        for left_mib, code, severity in (
            (70, "disk-filling", "warning"),
            (9, "disk-full", "error"),
        ):
            more_bytes = shutil.disk_usage(disk).free - left_mib * 1024**2
            os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, more_bytes)
            first_finding(node, code, severity)
    (disk / "filler").unlink()
    be_healthy(node)
