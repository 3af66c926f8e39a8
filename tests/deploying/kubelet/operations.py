"""Follows the Kubernetes steps of the manual under load, and prints what each costs callers.

    python tests/deploying/kubelet/operations.py CONTEXT

CONTEXT is kubectl's name of an empty cluster for tests, such as `kind-kind`. It needs the images
`localhost/restate-node:test` and, from the Dockerfile beside this file, `localhost/ledger:test`.
The pods share one machine. The exit code is 1 after a wrong result, or a call that waits too long.
"""

from __future__ import annotations

import json
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Event

MANIFESTS = Path(__file__).parents[3] / "config/kubernetes"
WITHIN_S = 400
WAIT_S_MAX = 8
CONTAINER = "/spec/template/spec/containers/0"
ON_ONE_MACHINE = [
    {"op": "remove", "path": "/spec/template/spec/affinity"},
    {"op": "replace", "path": f"{CONTAINER}/resources/requests", "value": {"cpu": "100m"}},
    {"op": "replace", "path": "/spec/minReadySeconds", "value": 0},  # Readiness alone must do.
]


def until(condition: Callable[[], object]) -> object:
    """The first true result. A command that fails is repeated."""
    deadline, pause = time.monotonic() + WITHIN_S, Event()
    while time.monotonic() < deadline:
        with suppress(subprocess.CalledProcessError):
            if result := condition():
                return result
        pause.wait(2)
    return condition() or sys.exit(f"nothing has happened for {WITHIN_S} s")


class Cluster:
    def __init__(self, context: str, directory: Path) -> None:
        self._context, self._directory = context, directory

    def kubectl(self, words: str, text: str = "", namespace: str = "restate") -> str:
        command = ["kubectl", "--context", self._context, "-n", namespace, *words.split()]
        try:
            return subprocess.run(
                command, input=text, capture_output=True, text=True, check=True
            ).stdout
        except subprocess.CalledProcessError as error:
            error.add_note(error.stdout + error.stderr)
            raise

    def ctl(self, words: str) -> str:
        return self.kubectl(f"exec restate-0 -- restatectl {words}")

    def remedies(self) -> dict[str, str]:
        """The commands that `doctor` advises, by finding. Other programs fill the disk, too."""
        said = self.kubectl("exec -i restate-0 -- sh", "restatectl doctor --json || true")
        return {
            one["code"]: one["remedy"]["command"].removeprefix("restatectl ")
            for one in json.loads(said)["findings"]
            if one["severity"] != "note" and one["code"] != "disk-filling"
        }

    def apply(self, manifests: Path = MANIFESTS, tag: str = "test") -> None:
        copy = shutil.copytree(manifests, self._directory / tag)
        file = copy / "kustomization.yaml"
        text = re.sub("newName: .*", "newName: localhost/restate-node", file.read_text())
        patches = [{"target": {"kind": "StatefulSet"}, "patch": json.dumps(ON_ONE_MACHINE)}]
        file.write_text(
            re.sub("newTag: .*", f"newTag: {tag}", text) + f"patches: {json.dumps(patches)}\n"
        )
        self.kubectl(f"apply -k {copy}")

    def start(self) -> None:
        tokens, program = (
            self._directory / "tokens.toml",
            Path(sys.executable).with_name("restatectl"),
        )
        command = [program, "tokens", "create", "operator", "--role", "admin", "--file", tokens]
        token = subprocess.check_output(command, text=True).strip()
        self.kubectl("create namespace restate")
        secret = f"--from-literal=cluster-secret={secrets.token_hex(32)}"
        self.kubectl(f"create secret generic restate --from-file={tokens} {secret}")
        self.apply()
        until(lambda: self.ctl("provision --yes"))
        self.wait_ready(3)
        ledger = f"--image=localhost/ledger:test --port=9080 --expose --env=TOKEN={token}"
        self.kubectl(f"run ledger {ledger}", namespace="default")
        until(self.calls)

    def wait_ready(self, pods: int) -> None:
        """Wait until there are so many pods, all ready and none terminating."""
        fields = "{.metadata.deletionTimestamp}{.status.containerStatuses[0].ready}"
        paths = fields.replace("{.", "{.items[*].")
        until(lambda: self.kubectl(f"get pods -o jsonpath={paths}").split() == ["true"] * pods)

    def calls(self) -> list[dict]:
        lines = self.kubectl("logs ledger", namespace="default").splitlines()
        return [json.loads(line) for line in lines if line.startswith('{"key"')]

    def measure(self, operation: Callable[[Cluster], None]) -> bool:
        """Run it, and print its line. Returns whether it has cost callers nothing."""
        before = len(self.calls())
        operation(self)
        until(lambda: not self.remedies())
        ended = self.calls()
        keys = {call["key"] for call in ended}
        until(lambda: {call["key"] for call in self.calls()[len(ended) :]} >= keys)
        calls = self.calls()[before:]
        wrong, wait_s = sum(not c["is_right"] for c in calls), max(c["wait_s"] for c in calls)
        print(
            f"{operation.__name__}: {len(calls)} calls, {wrong} wrong, "
            f"{sum(call['attempts'] > 1 for call in calls)} sent again, "
            f"{sum(call['step_starts'] > 1 for call in calls)} steps repeated, "
            f"longest wait {wait_s:.1f} s",
            flush=True,
        )
        return not wrong and wait_s <= WAIT_S_MAX


def drain(cluster: Cluster) -> None:
    """Evict each pod as soon as the disruption budget allows it."""
    for pod in ("restate-2", "restate-1", "restate-0"):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        command = f"create --raw /api/v1/namespaces/restate/pods/{pod}/eviction -f -"
        until(partial(cluster.kubectl, command, json.dumps(eviction)))
    cluster.wait_ready(3)


def rollout(cluster: Cluster) -> None:
    cluster.kubectl("rollout restart statefulset restate")
    cluster.kubectl(f"rollout status statefulset restate --timeout={WITHIN_S}s")
    cluster.wait_ready(3)


def lost_claim(cluster: Cluster) -> None:
    """Run the command that `doctor` prints, once."""
    cluster.kubectl("delete pvc data-restate-1 --wait=false")
    cluster.kubectl("delete pod restate-1")
    cluster.ctl(until(lambda: cluster.remedies().get("log-data-lost")))
    cluster.wait_ready(3)


def scale_out(cluster: Cluster) -> None:
    cluster.kubectl("scale statefulset restate --replicas=5")
    cluster.wait_ready(5)


def scale_in(cluster: Cluster) -> None:
    """The kubelet gets the time to restart the retired nodes."""
    cluster.ctl("nodes retire restate-3 restate-4 --yes")
    until(lambda: "does not join again" in cluster.kubectl("logs restate-4"))
    cluster.kubectl("scale statefulset restate --replicas=3")
    cluster.kubectl("delete pvc data-restate-3 data-restate-4")
    cluster.wait_ready(3)


def main(context: str) -> int:
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(context, Path(directory))
        cluster.start()
        results = [
            cluster.measure(one) for one in (drain, rollout, lost_claim, scale_out, scale_in)
        ]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]) if len(sys.argv) == 2 else __doc__)
