"""The nodes of a run, and what an operator does with them. All waits are bounded, and end early if
a node ends by itself or a client gets a wrong answer.
"""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from tests.chaos.ledger import ChaosFailed
from tests.chaos.load import SERVICES, Load
from tests.chaos.plan import NODES
from tests.chaos.redundancy import REPLICATION, what_is_missing
from tests.chaos.relay import Relays
from tests.ports import free_ports
from tests.process.disk_brake import COMPILER, fit_brake
from tests.process.node_processes import HOST, NodeProcess, end, guarded, http
from tests.process.sdk_services import serve_here

WITHIN_S: Final = 120.0
"""For each step of a recovery. Most take seconds, but processors retry as slowly as once a minute.
"""
COMMAND_WITHIN_S: Final = 240.0
POLL_AGAIN_S: Final = 0.2
ASK_AGAIN_S: Final = 1.5
"""Each start of `restatectl` costs half a second of CPU time."""
OPTIONS: Final = (
    'cluster-name = "chaos"',
    f"default-replication = {REPLICATION}",
    'worker.trim-delay-interval = "5s"',
)


@dataclass(slots=True)
class Node(NodeProcess):
    """A node that advertises the address of its relay."""

    relay_port: int = 0
    location: str = ""

    @property
    def address(self) -> str:
        return f"http://{HOST}:{self.relay_port}/"

    @property
    def home(self) -> Path:
        return self.data / self.name


class Cluster:
    """Methods raise ChaosFailed. Nodes die with the thread that started them."""

    def __init__(self, directory: Path, options: Sequence[str] = OPTIONS) -> None:
        self.joined: list[Node] = []
        self.load = Load(lambda: [node.ingress for node in self.joined])
        self._directory = directory
        self._options = options
        self._relays = Relays()
        self._created: list[Node] = []
        self._running: list[Node] = []

    def open(self) -> None:
        """Start the nodes, the services and the clients."""
        for node in [self.add_node() for _ in range(NODES)]:
            self.start(node)
        self.wait_until_redundant()
        self.start_load()

    def start_load(self) -> None:
        """Register the services, and wait for the first answers of the clients."""
        body = json.dumps({"uri": serve_here(*SERVICES)}).encode()
        status, answer = http(f"{self.joined[0].admin}/deployments", body, WITHIN_S)
        if status != 201:
            raise ChaosFailed(f"the registration got the status {status}: {answer[:200]!r}")
        self.load.start()
        self.wait_for_answers()

    def close(self) -> None:
        """End the clients and all processes."""
        self.load.stop()
        end(self._created)

    # ------------------------------------------------------------ nodes

    def add_node(self, location: str = "") -> Node:
        """A new node that is not started yet."""
        name = f"node-{len(self._created) + 1}"
        node = Node(self._directory, name, relay_port=free_ports(1)[0], location=location)
        if COMPILER is not None:
            fit_brake(node)
        self._relays.add(node.relay_port, node.fabric_port)
        self._created.append(node)
        self.joined = [*self.joined, node]
        return node

    def start(self, node: Node, *options: str) -> None:
        """From now on the run fails if the node ends by itself."""
        self._start(node, options)
        self._running.append(node)

    def start_in_vain(self, node: Node, message: str) -> None:
        """Start a node that must end with this message."""
        begin = node.log.stat().st_size
        self._start(node, ())
        self.wait(f"{node.name} stops", lambda: "it runs" if node.running.poll() is None else None)
        if message.encode() not in node.log.read_bytes()[begin:]:
            raise ChaosFailed(f"{node.name} ended without '{message}': {_last_line(node)}")

    def _start(self, node: Node, options: Iterable[str]) -> None:
        addresses = json.dumps([member.address for member in self.joined])
        node.keys = [*self._options, f"metadata-client.addresses = {addresses}", *options]
        if node.location:
            node.keys.append(f'location = "{node.location}"')
        node.start()

    def kill(self, node: Node) -> None:
        self.check()
        self._running.remove(node)
        node.kill()

    def stop(self, node: Node) -> None:
        """Send SIGTERM, and wait for a clean end."""
        self._running.remove(node)
        node.running.terminate()
        self.wait(f"{node.name} stops", lambda: "it runs" if node.running.poll() is None else None)
        if code := node.running.returncode:
            raise ChaosFailed(f"{node.name} stopped with the code {code}: {_last_line(node)}")

    def cut(self, node: Node, others: Iterable[Node]) -> None:
        """Cut the links between a node and these others, and heal all other links."""
        barred = {other.relay_port: [node.running.pid] for other in others}
        ids = [other.running.pid for other in self.joined if other.relay_port in barred]
        self._relays.cut({**barred, node.relay_port: ids})

    def id_of(self, node: Node) -> str:
        """Such as `N2`."""
        rows = json.loads(self.command("nodes", "list", "--json"))["nodes"]
        return next(row["id"] for row in rows if row["name"] == node.name)

    def retire(self, node: Node) -> None:
        """Remove a node that runs or is dead, and end its process."""
        name = self.id_of(node)
        self._running = [other for other in self._running if other is not node]
        self.command("nodes", "retire", name)
        self.joined = [other for other in self.joined if other is not node]
        end([node])

    # ------------------------------------------------------------ restatectl

    def command(self, *arguments: str) -> str:
        """The output of a command that must succeed at the first attempt."""
        done = self.restatectl(*arguments)
        if done.returncode != 0:
            raise ChaosFailed(f"restatectl {' '.join(arguments)} failed: {_complaint(done)}")
        return done.stdout

    def restatectl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command that may fail."""
        addresses = ",".join(node.address for node in self._running)
        try:
            done = subprocess.run(
                guarded(["restatectl", "--yes", "--addresses", addresses, *arguments]),
                input="",
                capture_output=True,
                text=True,
                timeout=COMMAND_WITHIN_S,
            )
        except subprocess.TimeoutExpired:
            text = f"restatectl {' '.join(arguments)} took more than {COMMAND_WITHIN_S:.0f} s"
            raise ChaosFailed(text) from None
        if "--json" in arguments:
            (self._directory / "last-answer.json").write_text(done.stdout, encoding="utf-8")
        else:
            with (self._directory / "restatectl.log").open("a", encoding="utf-8") as log:
                log.write(f"$ restatectl {' '.join(arguments)}\n{done.stdout}{done.stderr}")
        return done

    def _ask(self, judge: Callable[[Any], str | None], *arguments: str) -> str | None:
        done = self.restatectl(*arguments, "--json")
        return _complaint(done) if done.returncode else judge(json.loads(done.stdout))

    # ------------------------------------------------------------ waits

    def check(self) -> None:
        """Fail if a node has ended by itself, or if a client got a wrong answer."""
        if self.load.wrong_answer is not None:
            raise ChaosFailed(self.load.wrong_answer)
        for node in self._running:
            if (code := node.running.poll()) is not None:
                raise ChaosFailed(f"{node.name} ended with the code {code}: {_last_line(node)}")

    def wait(
        self, aim: str, obstacle: Callable[[], str | None], pause_s: float = POLL_AGAIN_S
    ) -> None:
        """Wait until `obstacle` returns None."""
        deadline = time.monotonic() + WITHIN_S
        while (found := obstacle()) is not None:
            self.check()
            if time.monotonic() > deadline:
                raise ChaosFailed(f"not within {WITHIN_S:.0f} s: {aim}; {found}")
            self.load.has_failed.wait(pause_s)
        self.check()

    def wait_for_answers(self) -> None:
        """Wait until each client has the answer of a call that it began after now."""
        before = list(self.load.answers)

        def obstacle() -> str | None:
            if all(now >= then + 2 for now, then in zip(self.load.answers, before, strict=True)):
                return None
            return f"last refusal: {self.load.last_refusal}"

        self.wait("all clients get answers", obstacle)

    def wait_until_up(self, node: Node) -> None:
        url = f"{node.ingress}/restate/health"
        self.wait(f"{node.name} is up", lambda: None if http(url)[0] == 200 else "it is unhealthy")

    def wait_until_left(self, node: Node) -> None:
        """Wait until a node turns clients away, and leads no partition."""
        url, name = f"{node.ingress}/restate/health", self.id_of(node)

        def judge(answer: Any) -> str | None:
            rows = (row for row in answer["processors"] if row["mode"] == "Leader")
            led = [row["partition"] for row in rows if row["node"].partition(":")[0] == name]
            return f"it leads the partitions {led}" if led else None

        aim = f"the leaders leave {node.name}"
        self.wait(aim, lambda: None if http(url)[0] == 503 else "its health page does not say 503")
        self.wait(aim, lambda: self._ask(judge, "partitions", "list"), ASK_AGAIN_S)

    def wait_until_redundant(self) -> None:
        for node in self.joined:
            self.wait_until_up(node)
        names = [node.name for node in self.joined]

        def obstacle() -> str | None:
            return self._ask(lambda status: what_is_missing(status, names), "status", "--extra")

        self.wait("full redundancy", obstacle, ASK_AGAIN_S)

    def wait_until_equal(self) -> None:
        """Compare the replicas. Only the answer `unknown` is worth another attempt."""

        def obstacle() -> str | None:
            done = self.restatectl("partitions", "verify", "--json")
            rows = json.loads(done.stdout or "{}").get("partitions", [])
            if different := [row["partition"] for row in rows if row["result"] == "different"]:
                raise ChaosFailed(f"the replicas of the partitions {different} differ")
            if rows and all(row["result"] == "equal" for row in rows):
                return None
            return _complaint(done)

        self.wait("the replicas are equal", obstacle, ASK_AGAIN_S)

    def wait_until_trimmed(self) -> None:
        """Most logs must be trimmed. Some partitions have no object, and so nothing to trim."""

        def judge(answer: Any) -> str | None:
            whole = [log["id"] for log in answer["logs"] if not log["trim_point"]]
            is_enough = 2 * len(whole) < len(answer["logs"])
            return None if is_enough else f"the logs {whole} have all their records"

        arguments = ("logs", "describe", "--all", "--extra")
        self.wait("logs are trimmed", lambda: self._ask(judge, *arguments), 4 * ASK_AGAIN_S)


def _last_line(node: Node) -> str:
    return node.last_lines().rpartition("\n")[2]


def _complaint(done: subprocess.CompletedProcess[str]) -> str:
    return " ".join((done.stderr or done.stdout).split())[-400:]
