"""The manifests start a cluster, and Kubernetes accepts them."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography.hazmat.primitives import serialization

from restate_node.node.config.loading import load_config
from restate_node.types.options.choices import AuthMode
from restate_node.types.options.node import NodeOptions
from tests.access.guarded_node import WITHIN_S, token, write_tokens
from tests.access.provider import Signer
from tests.conventions.sources import ROOT
from tests.ports import free_ports
from tests.prerequisites import require
from tests.process.node_processes import HOST, eventually, guarded, http, run
from tests.waiting import whole_lines

FOLDER = ROOT / "config/kubernetes"
SECRET = "a secret of some length"


def read(name: str) -> list[Any]:
    return list(yaml.safe_load_all((FOLDER / name).read_text()))


OBJECTS = {
    (one["kind"], one["metadata"]["name"]): one
    for name in read("kustomization.yaml")[0]["resources"]
    for one in read(name)
}
SET = OBJECTS["StatefulSet", "restate"]["spec"]
POD = SET["template"]["spec"]
[CONTAINER] = POD["containers"]
CORES = CONTAINER["resources"]["requests"]["cpu"]
FILES = OBJECTS["ConfigMap", "restate"]["data"]
[WORKERS] = read("workers.yaml")
NAMES = [f"restate-{number}" for number in range(SET["replicas"])]


def variables(listed: Sequence[Any], pod: str, cores: str = CORES) -> dict[str, str]:
    """The variables of a container, as a kubelet resolves them."""
    found: dict[str, str] = {}
    for one in listed:
        match one:
            case {"value": str(value)}:
                found[one["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], value)
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                fields = {
                    "metadata.name": pod,
                    "metadata.namespace": "restate",
                    "status.podIP": HOST,
                }
                found[one["name"]] = fields[path]
            case {"valueFrom": {"resourceFieldRef": {"resource": "requests.cpu"}}}:
                found[one["name"]] = cores
            case {
                "valueFrom": {"secretKeyRef": {"key": "previous-cluster-secret", "optional": True}}
            }:
                found[one["name"]] = f"former {SECRET}"
            case _:
                assert one["valueFrom"]["secretKeyRef"] == {
                    "name": "restate",
                    "key": "cluster-secret",
                }
                found[one["name"]] = SECRET
    return found


def sound_options(listed: Sequence[Any], text: str) -> NodeOptions:
    loaded = load_config(["--config", "file"], variables(listed, NAMES[0]), lambda _: text)
    options = loaded.options
    assert loaded.warnings == loaded.notices == ()
    assert options.auth.mode is AuthMode.REQUIRE and options.authenticates_nodes
    assert options.default_replication.copies == 2 and not options.auto_provision
    assert options.advertised_ip == HOST
    assert options.ingress.advertised_address == "http://restate.restate:8080/"
    return options


def test_the_parts_fit() -> None:
    """Goal: names, ports and times agree between Kubernetes and the node. How: load the options."""
    options = sound_options(CONTAINER["env"], FILES["node.toml"])
    assert {port["name"]: port["containerPort"] for port in CONTAINER["ports"]} == {
        "node": options.bind_port,
        "admin": options.admin.bind_port,
        "ingress": options.ingress.bind_port,
        "workers": options.workers.bind_port,
    }
    addresses = [f"http://{name}.{SET['serviceName']}:5122/" for name in NAMES]
    assert [*options.metadata_client.addresses] == addresses
    assert options.advertised_address == addresses[0]
    assert OBJECTS["Service", SET["serviceName"]]["spec"]["publishNotReadyAddresses"]
    pause_s = int(CONTAINER["lifecycle"]["preStop"]["exec"]["command"][1])
    assert pause_s + options.shutdown_timeout_ms / 1000 < POD["terminationGracePeriodSeconds"]
    for (kind, _), one in OBJECTS.items():
        selector = {} if kind == "ConfigMap" else one["spec"]["selector"]
        assert (
            selector.get("matchLabels", selector).items()
            <= SET["template"]["metadata"]["labels"].items()
        )


def test_helm_and_the_operator_get_sound_options() -> None:
    """Goal: their files contain no unknown option, and leave no port open. How: load them."""
    [values], [resource] = read("helm/values.yaml"), read("operator/restate-cluster.yaml")
    assert sound_options(values["env"], "").shutdown_timeout_ms < 30_000
    spec = resource["spec"]
    assert sound_options(spec["compute"]["env"], spec["config"]).shutdown_timeout_ms < 60_000


def test_a_pod_has_a_member_for_each_requested_core() -> None:
    """Goal: cores are used, and a cluster from older files keeps one member. How: load both."""
    [values] = read("helm/values.yaml")
    assert CORES == str(values["resources"]["requests"]["cpu"]) == "1"
    for listed in (CONTAINER["env"], values["env"]):
        for cores in (0, 1, 4):
            given = variables(listed, NAMES[0], str(cores))
            assert load_config([], given, str).options.members == max(1, cores)


def test_pods_get_machines_of_their_own() -> None:
    """Goal: the loss of a machine takes one node. How: read the rule of each file."""
    [values], [resource] = read("helm/values.yaml"), read("operator/restate-cluster.yaml")
    for pod in (POD, resource["spec"]["compute"]):
        [rule] = pod["affinity"]["podAntiAffinity"][
            "requiredDuringSchedulingIgnoredDuringExecution"
        ]
        assert rule["topologyKey"] == "kubernetes.io/hostname"
        assert rule["labelSelector"]["matchLabels"] == SET["template"]["metadata"]["labels"]
    spread = values["topologySpreadConstraints"]
    rendered = "".join(f"{' ' * 8}{key}: {value}\n" for key, value in spread.items())
    assert yaml.safe_load(rendered) == {
        "topologyKey": "kubernetes.io/hostname",
        "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule",
        "minDomains": values["replicaCount"],
    }


def test_the_operator_lets_clients_in_and_nodes_out() -> None:
    """Goal: its network policies leave the ingress and a private bucket open. How: read them."""
    security = read("operator/restate-cluster.yaml")[0]["spec"]["security"]
    assert {"namespaceSelector": {}} in security["networkPeers"]["ingress"]
    anywhere = [rule for rule in security["networkEgressRules"] if "to" not in rule]
    assert 443 in [port["port"] for rule in anywhere for port in rule["ports"]]


class Pod:
    """A process instead of a container. Its mounts are directories, and its ports are free ones."""

    def __init__(self, directory: Path, name: str, stack: ExitStack) -> None:
        self.name, self.root, self._stack = name, directory / name, stack
        self.ports = dict(zip(("node", "admin", "ingress", "workers"), free_ports(4), strict=True))

    def local(self, text: str, pods: Sequence[Pod]) -> str:
        for pod in pods:
            host = f"{pod.name}.{SET['serviceName']}"
            text = text.replace(f"{host}:5122", f"{HOST}:{pod.ports['node']}").replace(host, HOST)
        mounts = "|".join(mount["mountPath"] for mount in CONTAINER["volumeMounts"])
        return re.sub(rf'(?<![^"])({mounts})\b', lambda path: f"{self.root}{path[0]}", text)

    def start(self, pods: Sequence[Pod]) -> None:
        mounts = {
            one["name"]: Path(self.local(one["mountPath"], ())) for one in CONTAINER["volumeMounts"]
        }
        for path in mounts.values():
            path.mkdir(parents=True, exist_ok=True)
        for name, text in FILES.items():
            (mounts["config"] / name).write_text(self.local(text, pods))
        write_tokens(mounts["tokens"])
        given = variables(CONTAINER["env"], self.name)
        self.environment = {name: self.local(value, pods) for name, value in given.items()} | {
            "RESTATE_BIND_IP": HOST,
            "RESTATE_BIND_PORT": str(self.ports["node"]),
            "RESTATE_ADMIN__BIND_PORT": str(self.ports["admin"]),
            "RESTATE_INGRESS__BIND_PORT": str(self.ports["ingress"]),
            "RESTATE_WORKERS__BIND_PORT": str(self.ports["workers"]),
        }
        command = ["restate-node", *(self.local(word, pods) for word in CONTAINER["args"])]
        self.process = start(self._stack, command, self.root / "log", self.environment)

    def passes(self, probe: str) -> bool:
        if page := CONTAINER[probe].get("httpGet"):
            return http(f"http://{HOST}:{self.ports[page['port']]}{page['path']}")[0] == 200
        with socket.socket() as client:
            return client.connect_ex((HOST, self.ports[CONTAINER[probe]["tcpSocket"]["port"]])) == 0

    def wait_for(self, probe: str) -> None:
        eventually(lambda: self.passes(probe), WITHIN_S, f"{probe} of {self.root / 'log'}")

    def ctl(self, *words: str) -> str:
        address = f"http://{HOST}:{self.ports['node']}"
        done = run(["restatectl", "--address", address, *words], variables=self.environment)
        assert done.code == 0, done
        return done.out


def start(
    stack: ExitStack, command: Sequence[str], log: Path, environment: dict[str, str]
) -> subprocess.Popen[bytes]:
    with log.open("ab") as output:
        process = subprocess.Popen(guarded(command), stdout=output, stderr=output, env=environment)
    stack.callback(stack.enter_context(process).kill)
    return process


def start_worker(stack: ExitStack, directory: Path, node: Pod) -> None:
    """The entry point of the shop's image, with the arguments of its Deployment."""
    entry_point = (ROOT / "docker/Dockerfile.shop").read_text().partition("ENTRYPOINT")[2]
    [container] = WORKERS["spec"]["template"]["spec"]["containers"]
    ports = {
        one["targetPort"]: one["port"] for one in OBJECTS["Service", "restate"]["spec"]["ports"]
    }
    service, local = f"restate.restate:{ports['workers']}", f"{HOST}:{node.ports['workers']}"
    mount = container["volumeMounts"][0]["mountPath"]
    flags = [
        one.replace(service, local).replace(mount, str(directory)) for one in container["args"]
    ]
    (directory / "token").write_text(token("serve"))
    command = ["restate-node", *json.loads(entry_point)[1:], *flags]
    start(stack, command, directory / "worker.log", {"PYTHONPATH": str(ROOT / "examples/shop")})


@pytest.mark.slow
@pytest.mark.process
def test_three_pods(tmp_path: Path) -> None:
    """Goal: the manifests' arguments, variables and probes work. How: the steps of the manual, and
    the replacement of a pod.
    """
    with ExitStack() as stack:
        pods = [Pod(tmp_path, name, stack) for name in NAMES]
        for pod in pods:
            pod.start(pods)
        for pod in pods:
            pod.wait_for("startupProbe")
            assert pod.passes("livenessProbe") and not pod.passes("readinessProbe")
            assert http(f"http://{HOST}:{pod.ports['node']}/ready") == (503, b"")
        pods[0].ctl("provision", "--yes")
        start_worker(stack, tmp_path, pods[1])
        for pod in pods:
            pod.wait_for("readinessProbe")
            assert http(f"http://{HOST}:{pod.ports['admin']}/deployments")[0] == 401
        assert pods[1].ctl("status").count("Member") == 3
        eventually(lambda: "shop" in pods[1].ctl("workers"), WITHIN_S, "the worker serves")
        pods[0].process.terminate()
        assert pods[0].process.wait(POD["terminationGracePeriodSeconds"]) == 0
        assert not pods[0].passes("livenessProbe") and pods[1].passes("readinessProbe")
        pods[0].start(pods)
        pods[0].wait_for("readinessProbe")
    lines = [json.loads(line) for pod in pods for line in whole_lines(pod.root / "log")]
    assert [line for line in lines if line["level"] == "error"] == []


@pytest.fixture
def kubectl(tmp_path: Path) -> Iterator[list[str]]:
    """The command, for an API server of its own on the loopback address."""
    require("kubernetes")
    etcd, server, client = (
        str(shutil.which(name)) for name in ("etcd", "kube-apiserver", "kubectl")
    )
    store, peers, api = (f"{HOST}:{port}" for port in free_ports(3))
    forms = serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL
    key, users = tmp_path / "key.pem", tmp_path / "users.csv"
    key.write_bytes(Signer("k").key.private_bytes(*forms, serialization.NoEncryption()))
    users.write_text(f"{token('admin')},admin,1,system:masters\n")
    of_store = (
        f"--data-dir={tmp_path}/etcd --listen-client-urls=http://{store} "
        f"--advertise-client-urls=http://{store} --listen-peer-urls=http://{peers} "
        f"--initial-advertise-peer-urls=http://{peers} --initial-cluster=default=http://{peers}"
    )
    of_server = (
        f"--etcd-servers=http://{store} --bind-address={HOST} --advertise-address={HOST} "
        f"--secure-port={api.partition(':')[2]} --cert-dir={tmp_path} --token-auth-file={users} "
        f"--service-account-key-file={key} --service-account-signing-key-file={key} "
        "--service-account-issuer=test --endpoint-reconciler-type=none "
        "--service-cluster-ip-range=10.0.0.0/24"
    )
    command = [
        client,
        f"--kubeconfig={os.devnull}",
        f"--server=https://{api}",
        "--warnings-as-errors",
    ]
    command += [f"--certificate-authority={tmp_path}/apiserver.crt", f"--token={token('admin')}"]
    command += [f"--cache-dir={tmp_path}/cache"]
    with ExitStack() as stack:
        start(stack, [etcd, *of_store.split()], tmp_path / "etcd.log", {})
        start(stack, [server, *of_server.split()], tmp_path / "server.log", {})
        eventually(lambda: http(f"http://{store}/health")[0] == 200, WITHIN_S, "etcd is up")
        eventually(
            lambda: run([*command, "get", "--raw=/readyz"]).code == 0, WITHIN_S, "it is ready"
        )
        yield command


@pytest.mark.slow
@pytest.mark.process
def test_an_api_server_accepts_the_manifests(kubectl: list[str]) -> None:
    """Goal: no field is wrong, and pods are restricted. How: apply them where warnings count."""
    for words in (
        "create namespace restate",
        "label namespace restate pod-security.kubernetes.io/warn=restricted",
        f"apply --validate=strict --namespace=restate --filename={FOLDER / 'workers.yaml'}",
        f"apply --validate=strict -k {FOLDER}",
    ):
        done = run([*kubectl, *words.split(maxsplit=3)])
        assert (done.code, done.err) == (0, ""), words
    assert done.out.count(" created\n") == len(OBJECTS)
    assert run([*kubectl, "-n", "restate", "create", "deployment", "open", "--image=x"]).code == 1
