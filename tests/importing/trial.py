"""`python -m tests.importing.trial DIRECTORY SERVER NODES SERVICE...`: a move by the guide.

It runs in a network namespace without routes, because Restate's server calls out. Its end is the
end of all processes there.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path
from time import time

from restate_node.protocol.importing.outboxes import DELIVERY_MS
from tests.ports import HOST
from tests.process.node_processes import NodeProcess, eventually, http, run
from tests.waiting import whole_lines
from tests.web_ui import shop

OLD_ADMIN, OLD_INGRESS, SERVICE_PORT = f"http://{HOST}:9070", f"http://{HOST}:8080", "9080"
WITHIN_S = 180
SECRET = "the key of the deployment"
LARGE = "x" * 3_000_000
SLEEP_MS = 90_000


def ask(url, body=None, method="POST", **headers):
    """The status and the JSON of an answer."""
    data = None if body is None else json.dumps(body).encode()
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    headers |= {"accept": "application/json"} | (
        {"content-type": "application/json"} if data else {}
    )
    try:
        answer = urllib.request.urlopen(
            urllib.request.Request(url, data, headers, method=method), timeout=WITHIN_S
        )
    except urllib.error.HTTPError as error:
        answer = error
    except OSError:
        return 0, None
    with answer:
        return answer.status, json.loads(answer.read() or "null")


def rows(admin, query):
    status, answer = ask(f"{admin}/query", {"query": query})
    return answer["rows"] if status == 200 else None


def until(condition, what):
    return eventually(condition, WITHIN_S, what)


class Trial:
    def __init__(self, directory: Path, server: str, service: list[str]) -> None:
        self.directory, self.server_program, self.service_command = directory, server, service
        self.ledger = directory / "ledger"
        self.ledger.touch()
        self.ids = {}

    def start(self, *command, **variables):
        with (self.directory / "others.log").open("ab") as log:
            environment = os.environ | variables
            return subprocess.Popen(
                command, cwd=self.directory, env=environment, stdout=log, stderr=log
            )

    def start_service(self):
        self.service = self.start(*self.service_command, SERVICE_PORT, self.ledger)

    def start_old(self):
        partitions = {"RESTATE_DEFAULT_NUM_PARTITIONS": "5"}
        self.old = self.start(self.server_program, "--base-dir", "old", **partitions)
        until(lambda: rows(OLD_ADMIN, "SELECT count(*) FROM state"), "the old server answers")

    def send(self, name, path, body=None):
        status, answer = ask(f"{OLD_INGRESS}/{path}", body)
        assert status in (200, 202), answer
        self.ids[name] = answer["invocationId"]

    def statuses(self, admin):
        found = rows(admin, "SELECT id, status FROM sys_invocation_status") or ()
        status_of = {row["id"]: row["status"] for row in found}
        return {name: status_of.get(one) for name, one in self.ids.items()}

    def importing(self, node: NodeProcess, *options):
        command = ["restatectl", "-y", "-s", node.address, "import", "--from", OLD_ADMIN, *options]
        outcome = run(command, cwd=self.directory)
        print(outcome.out, outcome.err)
        assert SECRET not in outcome.out + outcome.err
        return outcome

    def configure(self):
        body = {"uri": f"http://{HOST}:{SERVICE_PORT}", "additional_headers": {"x-key": SECRET}}
        until(lambda: ask(f"{OLD_ADMIN}/deployments", body)[0] in (200, 201), "the service answers")
        for name, settings in {
            "Bank": {"public": False},
            "Account": {"inactivity_timeout": "1s", "idempotency_retention": "7days"},
            "Order": {"inactivity_timeout": "1s", "workflow_completion_retention": "90days"},
        }.items():
            assert ask(f"{OLD_ADMIN}/services/{name}", settings, "PATCH")[0] == 200
        rule = {"pattern": "acme", "limits": {"concurrency": 1}}
        assert ask(f"{OLD_ADMIN}/limits/rules", [rule], "PUT")[0] == 200
        until(lambda: ask(f"{OLD_INGRESS}/Account/ann/texts")[0] == 200, "the ingress answers")

    def fill(self, is_1_8):
        """Bring an invocation into each state."""
        assert ask(f"{OLD_INGRESS}/Account/ann/add", "first", idempotency_key="k") == (200, 1)
        assert ask(f"{OLD_INGRESS}/Account/large/add", LARGE) == (200, 1)
        self.send("delayed", f"Account/bob/add/send?delay={SLEEP_MS}ms", "late")
        self.send("cancelled", "Account/bob/add/send?delay=1d", "never")
        self.send("locked", "Account/ann/lock/send")
        self.send("paused lock", "Account/pam/lock/send")
        assert ask(f"{OLD_INGRESS}/Account/ann/add/send?delay=1s", "due")[0] == 202
        due_s = time() + 3  # Restate's queues count whole seconds.
        until(lambda: time() > due_s, "the delayed call waits for its key")
        for name in "abcde":
            self.send(f"queued {name}", "Account/ann/add/send", name)
        plans = {
            "sleeps": {"sleep_ms": SLEEP_MS},
            "promised": {"promise": True, "result": LARGE},
            "parent": {"call": "child"},
            "attached": {"attach": self.ids["locked"]},
            "retries": {"retry": True},
            "paused": {"retry": True},
            "ended": {"result": "kept"},
            "failed": {"fail": "sold out"},
            "bare": {"result": LARGE},
            "bare-failure": {"fail": "sold out"},
        }
        for name, plan in plans.items():
            self.send(name, f"Order/{name}/run/send", plan)
        if is_1_8:
            self.send("scoped", "restate/scope/acme/send/Order/scoped/run", {"sleep_ms": SLEEP_MS})
        assert ask(f"{OLD_INGRESS}/Order/early/answer", "yes")[0] == 200
        self.send("rejection", "Order/rejected/answer/send", "no")
        until(lambda: sum("paused begins" in line for line in whole_lines(self.ledger)), "it runs")
        self.paused = ("paused", "paused lock") if is_1_8 else ("paused",)
        for name in self.paused:
            assert self.control(name, "pause") in (200, 202)
        wanted = dict.fromkeys(self.ids, "suspended") | {"retries": "invoked"}
        wanted |= dict.fromkeys(self.paused, "paused")
        wanted |= dict.fromkeys(("delayed", "cancelled"), "scheduled")
        wanted |= dict.fromkeys(("ended", "failed", "bare", "bare-failure"), "completed")
        wanted |= {"rejection": "completed"} | {f"queued {name}": "inboxed" for name in "abcde"}
        until(lambda: self.statuses(OLD_ADMIN) == wanted, f"the states are {wanted}")
        assert self.control("bare", "purge-journal") == 200
        assert self.control("bare-failure", "purge-journal") == 200
        assert self.control("rejection", "purge-journal") == 200
        return wanted

    def control(self, name, verb, admin=OLD_ADMIN):
        return ask(f"{admin}/invocations/{self.ids[name]}/{verb}", None, "PATCH")[0]

    def stop_old(self, node):
        assert "is not stopped: it still leads 5 partitions" in self.importing(node).err
        rehearsal = self.importing(node, "--dry-run", "--json")
        assert rehearsal.code == 0
        self.service.kill()
        quiet_s = time() + DELIVERY_MS / 1000
        until(lambda: time() > quiet_s, "the outboxes are empty")
        assert "cannot register a deployment" in self.importing(node, "--dry-run").out
        [freeze] = (one for one in json.loads(rehearsal.out)["steps"] if " freeze " in one)
        assert run(freeze.split()[1:], answers="y\n").code == 0
        self.old.terminate()
        self.old.wait()
        self.start_old()
        self.start_service()
        until(lambda: self.importing(node, "--dry-run").code == 0, "the service is back")

    def move(self, node, wanted):
        steps = whole_lines(self.ledger)
        without_file = self.importing(node, "--dry-run-file", "missing.db")
        assert without_file.code == 1
        assert f"{self.ids['bare']} (Order/bare/run)" in without_file.out
        assert "missing.db does not exist" in without_file.out
        for _ in range(2):
            assert self.importing(node).code == 0
        assert self.statuses(node.admin) == wanted
        assert whole_lines(self.ledger) == steps
        assert SECRET.encode() not in (self.directory / "restate-import.db").read_bytes()
        (self.directory / "repaired").touch()
        assert node.ctl("release").code == 0
        assert "was released after an import" in self.importing(node).err

    def finish(self, node):
        def result(name):
            return ask(f"{node.ingress}/restate/invocation/{self.ids[name]}/attach", None, "GET")

        assert ask(f"{node.ingress}/Bank/charge", "anybody")[0] == 400
        [deployment] = ask(f"{node.admin}/deployments", None, "GET")[1]["deployments"]
        assert deployment["additional_headers"] == {"x-key": SECRET}
        assert rows(node.admin, "SELECT concurrency FROM sys_rules") == [{"concurrency": 1}]
        assert ask(f"{node.ingress}/Account/ann/add", "first", idempotency_key="k") == (200, 1)
        assert self.control("cancelled", "cancel", node.admin) in (200, 202)
        for name in self.paused:
            assert self.control(name, "resume", node.admin) == 200
        for line in whole_lines(self.ledger):
            if " awaits " in line:
                key, _, awakeable = line.split()
                assert ask(f"{node.ingress}/restate/awakeables/{awakeable}/resolve", key)[0] == 202
        assert ask(f"{node.ingress}/Order/promised/answer", "approved")[0] == 200
        results = {"locked": "ann", "attached": "ann", "parent": "child", "promised": "approved"}
        results |= {
            "ended": "kept",
            "bare": LARGE,
            "delayed": 1,
            "queued e": 7,
            "paused lock": "pam",
        }
        results |= dict.fromkeys({"sleeps", "retries", "paused", "scoped"} & {*self.ids}, "done")
        for name, value in results.items():
            assert result(name) == (200, value), name
        for name in "failed", "bare-failure":
            status, failure = result(name)
            assert (status, failure["message"]) == (422, "sold out")
            assert failure["metadata"] == {"reason": "stock"}
        assert ask(f"{node.ingress}/Order/early/run", {"promise": True}) == (200, "yes")
        assert (
            ask(f"{node.ingress}/Order/rejected/run", {"promise": True})[1]["message"] == "declined"
        )
        assert ask(f"{node.ingress}/Order/bare/run", {})[0] == 409
        for key, texts in (
            ("ann", ["first", "due", *"abcde"]),
            ("bob", ["late"]),
            ("large", [LARGE]),
        ):
            assert ask(f"{node.ingress}/Account/{key}/texts") == (200, texts)

    def check_ledger(self):
        lines = whole_lines(self.ledger)
        assert max(Counter(tuple(line.split()[:3]) for line in lines).values()) == 1, lines
        ends = [line for line in lines if " ends " in line]
        assert len(ends) == 9 + ("scoped" in self.ids), lines
        assert all(line.replace(" ends ", " begins ") in lines for line in ends), "another seed"


def main(directory: str, server: str, nodes: str, *service: str) -> None:
    trial = Trial(Path(directory), server, list(service))
    trial.start_service()
    trial.start_old()
    with shop.cluster(trial.directory, int(nodes)) as [node, *_]:
        trial.configure()
        version = json.loads(http(f"{OLD_ADMIN}/version")[1])["version"]
        wanted = trial.fill(is_1_8=version.startswith("1.8"))
        trial.stop_old(node)
        trial.move(node, wanted)
        trial.finish(node)
        trial.check_ledger()


if __name__ == "__main__":
    main(*sys.argv[1:])
