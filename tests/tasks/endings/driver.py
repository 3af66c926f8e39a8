"""Runs the cells of one host. The jobs of all kinds run at once, so one signal ends them all.

A host that has been stopped is started again. It then finishes the jobs that run again, and takes
those of the next round.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from subprocess import PIPE, STDOUT
from threading import Event
from time import monotonic
from typing import Any

from restate_node.node.draining import WAITING
from tests.embedding.uwsgi_program import GRACEFUL_STOP, install_uwsgi
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, end, guarded, http
from tests.tasks.endings import rules
from tests.tasks.endings.rules import Ending, Host, Kind, Outcome
from tests.waiting import whole_lines

RELEASE = os.environ.get("ENDINGS_RELEASE")
"""The checkout of another release, which then runs in place of this one."""
WITHIN_S = 180
POLL_S = 0.05
FLAGS = "--concurrency=16", "--stop-timeout=120"
ENDED = "succeeded", "failed", "cancelled"
LEAVING = {*rules.BLOCK_ENDS, Ending.PROGRAM_ENDS}
"""The endings for which a script gets a line of input."""


class HostDriver:
    """One host with its node, and a caller that keeps a directory's node open."""

    def __init__(self, host: Host, home: Path) -> None:
        self._host, self._home = host, home
        self._site = shutil.copytree(Path(__file__).with_name("site"), home / "site")
        self._ledger, self._log = home / "ledger", home / "log"
        self._ledger.touch()
        self._rounds = 0
        self._neighbours: list[subprocess.Popen[str]] = []
        self._outcomes: dict[tuple[Ending, int], dict[Kind, list[Outcome]] | Exception] = {}
        self._servers: list[NodeProcess] = []
        self._node = self._start_node()
        self._caller = self._spawn("caller.py", stdout=PIPE)
        self._process = self._start_host()

    def outcomes(self, kind: Kind, ending: Ending, rounds: int) -> list[Outcome]:
        """The outcome of each round. The first call for an ending runs all kinds."""
        if (ending, rounds) not in self._outcomes:
            try:
                ran = [self._run_round(ending) for _ in range(rounds)]
                found = {kind: [one[kind] for one in ran] for kind in ran[0]}
            except Exception as error:
                found = error
                self._kill_host()
                self._process = self._start_host()
            self._outcomes[ending, rounds] = found
        if isinstance(found := self._outcomes[ending, rounds], Exception):
            raise found
        return found[kind]

    def close(self) -> None:
        self._kill_host()
        self._end_neighbours()
        self._caller.communicate()
        end(self._servers)

    def _run_round(self, ending: Ending) -> dict[Kind, Outcome]:
        self._rounds += 1
        names = {kind: f"{self._rounds}/{kind}" for kind in rules.kinds_of(self._host, ending)}
        if ending is Ending.NODE_STOPS:
            self._start_neighbours()
        os.mkfifo(path := self._home / f"gate-{self._rounds}")
        with path.open("r+b", buffering=0) as gate:

            def open_gate() -> None:
                path.unlink()
                gate.close()

            ids = {kind: self._enqueue(kind, ending, name) for kind, name in names.items()}
            self._wait(lambda: all("waits" in self._notes(name) for name in names.values()))
            self._end(ending, list(ids.values()), open_gate)
            statuses = {kind: self._final_status(job_id) for kind, job_id in ids.items()}
        self._end_neighbours()
        return {kind: self._outcome(name, statuses[kind]) for kind, name in names.items()}

    def _enqueue(self, kind: Kind, ending: Ending, name: str) -> str:
        if kind is Kind.REUSED_PROCESS:
            self._final_status(self._ask("enqueue", kind, f"{name}/former", []))
        plan = ["convert" if ending in rules.TO_GROUP else "wait"]
        plan += ["pool"] if ending is Ending.PROGRAM_ENDS else []
        plan += ["raise"] if ending in rules.RAISING else []
        task = kind + "_with_retry" * (ending is Ending.RAISES_WITH_RETRY)
        return self._ask(
            "enqueue", task + "_with_short_limit" * (ending in rules.TIMING_OUT), name, plan
        )

    def _end(self, ending: Ending, ids: list[str], open_gate: Callable[[], None]) -> None:
        """Bring about the ending, while the jobs wait."""
        process = self._process
        if ending is Ending.CANCELLED:
            for job_id in ids:
                self._ask("cancel", job_id)
        elif ending is Ending.SIGTERM:
            process.terminate()
        elif ending in rules.TO_GROUP:
            is_ctrl_c = ending is Ending.GROUP_CTRL_C
            os.killpg(process.pid, signal.SIGINT if is_ctrl_c else signal.SIGTERM)
        elif ending is Ending.SIGKILL:
            self._kill_host()
        elif ending is Ending.NODE_STOPS:
            self._restart_node_during_step()
        elif ending in LEAVING:
            assert process.stdin is not None
            before = self._log.read_text().count("leaving\n")
            print(file=process.stdin, flush=True)
            self._wait(lambda: self._log.read_text().count("leaving\n") > before)
        if ending not in (*rules.TIMING_OUT, Ending.CANCELLED, Ending.SIGKILL):
            open_gate()
        if ending in rules.SIGNALS | LEAVING:
            self._wait(lambda: process.poll() is not None)
            self._kill_host()
            self._process = self._start_host()

    def _start_neighbours(self) -> None:
        """Start two more workers, and an HTTP service whose step then runs."""
        [server], [port] = self._servers, free_ports(1)
        connected = server.log.read_text().count("worker connected")
        service = self._spawn("-m", "hypercorn", "http_service:app", f"--bind={HOST}:{port}")
        self._neighbours += service, self._start_host(), self._start_host()
        self._wait(lambda: server.log.read_text().count("worker connected") >= connected + 2)
        deployment = json.dumps({"uri": f"http://{HOST}:{port}", "force": True}).encode()
        self._wait(lambda: http(f"{server.admin}/deployments", deployment)[0] in (200, 201))
        assert http(f"{server.ingress}/Web/export/send", b'"all"')[0] == 202
        self._wait((self._home / "http-step").exists)

    def _end_neighbours(self) -> None:
        while self._neighbours:
            os.killpg((process := self._neighbours.pop()).pid, signal.SIGKILL)
            process.communicate()

    def _restart_node_during_step(self) -> None:
        [server] = self._servers
        notices = server.log.read_text().count(WAITING)
        server.running.terminate()
        self._wait(lambda: server.log.read_text().count(WAITING) >= notices + 2)  # After 11 s.
        (self._home / "http-step").unlink()
        assert server.ended() == 0
        connected = server.start().log.read_text().count("worker connected")
        self._wait(lambda: server.log.read_text().count("worker connected") >= connected + 3)

    def _outcome(self, name: str, status: str) -> Outcome:
        notes = self._notes(name)
        counts = map(notes.count, ("start", "clean-up", "left-task-clean-up"))
        return Outcome(*counts, status, tuple(filter(str.isupper, notes)))

    def _notes(self, name: str) -> list[str]:
        lines = map(str.split, whole_lines(self._ledger))
        return [what for job, what in lines if job == name]

    def _final_status(self, job_id: str) -> str:
        self._wait(lambda: self._ask("status", job_id) in ENDED)
        return self._ask("status", job_id)

    def _ask(self, *command: object) -> Any:
        assert self._caller.stdout is not None
        print(json.dumps(command), file=self._caller.stdin, flush=True)
        answer = self._caller.stdout.readline()
        assert answer, self._log.read_text()
        return json.loads(answer)

    def _wait(self, condition: Callable[[], object]) -> None:
        began_s = monotonic()
        while not condition():
            assert monotonic() < began_s + WITHIN_S, self._log.read_text()[-4000:]
            Event().wait(POLL_S + (monotonic() - began_s) / 10)

    def _start_node(self) -> dict[str, str]:
        """Start a server if the host needs one. Returns the options that name the node."""
        if self._host is not Host.CONNECTED_WORKER:
            return {"data_dir": str(self._home / "data")}
        [port] = free_ports(1)
        server = NodeProcess(self._home, "n1", ["default-num-partitions = 1"])
        server.tables, server.release = [f"workers.bind-port = {port}"], RELEASE and Path(RELEASE)
        self._servers.append(server)
        server.start().wait_ready()
        return {"connect": f"http://{HOST}:{port}"}

    def _start_host(self) -> subprocess.Popen[str]:
        worker = "restate_node", "worker", "restate_node.tasks.django.worker", "--version=1", *FLAGS
        [(option, node)] = self._node.items()
        match self._host:
            case Host.WORKER | Host.CONNECTED_WORKER:
                command = *worker, f"--{option.replace('_', '-')}={node}"
            case Host.MANAGE_PY:
                command = "django", "restate_worker", "--code-version=1", *FLAGS
            case Host.SCRIPT:
                command = ("hosts",)
            case Host.UVICORN:
                command = "uvicorn", "hosts:asgi", f"--host={HOST}", "--port=0"
            case Host.GUNICORN:
                command = "gunicorn", "hosts:wsgi()", f"--bind={HOST}:0", "--no-control-socket"
            case Host.UWSGI:
                flags = "--master", "--need-app", "--module=hosts:wsgi()", *GRACEFUL_STOP
                return self._spawn(f"--http-socket={HOST}:0", *flags, program=self._uwsgi)
            case Host.FLASK_RUN:
                command = "flask", "--app=hosts:flask_app()", "run", f"--host={HOST}", "--port=0"
            case Host.STARTED_SCRIPT:
                command = "hosts", "start"
        return self._spawn("-m", *command)

    def _kill_host(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()

    @cached_property
    def _uwsgi(self) -> str:
        return str(install_uwsgi(self._home / "uwsgi"))

    def _spawn(
        self, *arguments: str, stdout: int | None = None, program: str = sys.executable
    ) -> subprocess.Popen[str]:
        variables = {"DJANGO_SETTINGS_MODULE": "settings", "SITE_NODE": json.dumps(self._node)}
        with self._log.open("a") as log:
            return subprocess.Popen(
                guarded([program, *arguments]),
                stdin=PIPE,
                stdout=stdout or log,
                stderr=log if stdout else STDOUT,
                text=True,
                cwd=self._site,
                env=os.environ | variables | ({"PYTHONPATH": RELEASE} if RELEASE else {}),
                start_new_session=True,
            )
