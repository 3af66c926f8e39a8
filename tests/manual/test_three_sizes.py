"""Each size of the installation page, in a new environment, does its main job.

`WORKER_PYTHON` names another interpreter for the smallest one.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from zipfile import ZipFile, ZipInfo

import pytest

from restate_node.runtime.manual import page_files
from tests.conventions.sources import ROOT
from tests.ports import free_ports
from tests.process.node_processes import NodeProcess, eventually, http
from tests.tools.ctl.output.test_remedies import remedy_commands
from tests.tools.dev.running_command import running
from tests.tools.dev.test_dev_sessions import SHOP, call, ready
from tests.web_ui.shop import WITHIN_S, cluster

pytestmark = [pytest.mark.slow, pytest.mark.process]

UV = Path(sys.executable).with_name("uv")
SDK = "restate-sdk[client]"
STALE = "restate_node/deleted.py"
INVOCATION = "inv_1dKVwq1esFMP0Z3g5RNbe9aswouFDRIBOm"
"""`doctor` names invocations by their ids. Any other word is a key, which only SQL finds."""
UNAVAILABLE = re.compile("pip install|Traceback|Usage:|unimplemented|no node answer", re.IGNORECASE)
APPLICATION = """
import datetime, json, subprocess, sys, restate, restate_node

shop = restate.Service("Shop")

@shop.handler()
async def order(ctx: restate.Context, item: str) -> str:
    return await ctx.run_typed("ship", lambda: f"shipped {item}")

@shop.handler()
async def wait(ctx: restate.Context) -> None:
    await ctx.sleep(datetime.timedelta(hours=1))

app = restate.app([shop])
"""
WORKER = f"""{APPLICATION}
with restate_node.connect(app, sys.argv[1], name="shop", version="1") as node:
    print(node.client.service_call(order, "a lamp"))
"""
EMBEDDING = f"""{APPLICATION}
def ctl(*words):
    command = [f"{{sys.prefix}}/bin/restatectl", "--data-dir", "data", *words]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    return done.stdout + done.stderr

with restate_node.embedded(app, "data", version="1") as node:
    said = {{"call": node.client.service_call(order, "a lamp")}}
    ids = [node.client.service_send(wait, None).invocation_id for _ in range(3)]
    said["open"] = len(node.invocations(status="unfinished"))
    said["why"] = ctl("why", "invocation", ids[0])
    node.cancel(ids[0])
    said["by id"] = ctl("invocations", "cancel", ids[1], "--yes")
    filters = "--service", "Shop", "--status", "unfinished", "--before", "2100-01-01T00:00:00Z"
    said["by filter"] = ctl("invocations", "cancel", *filters, "--yes")
    said["list"] = ctl("invocations", "list", "--status", "succeeded")
    said["where"] = ctl("invocations", "list", "--where", "true")
    said["sql"] = ctl("sql", "select name from nodes")
    said["doctor"] = ctl("doctor")
    said["remedies"] = {{line: ctl(*line.split()[1:]) for line in sys.argv[1:]}}
    print(json.dumps(said))
"""


@dataclass(frozen=True)
class Environment:
    """A new virtual environment in a directory."""

    directory: Path

    def uv(self, verb: str, *arguments: str | Path) -> None:
        python = self.directory / "venv/bin/python"
        subprocess.run([UV, "pip", verb, "--quiet", "--python", python, *arguments], check=True)

    def run(self, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [self.directory / "venv/bin" / program, *arguments]
        return subprocess.run(
            command, cwd=self.directory, capture_output=True, text=True, timeout=4 * WITHIN_S
        )

    def output(self, program: str, *arguments: str) -> str:
        done = self.run(program, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def refusal(self, program: str, *arguments: str) -> str:
        """The one line of a program that fails."""
        done = self.run(program, *arguments)
        assert done.returncode == 1 and done.stderr.count("\n") == 1, done.stderr
        return done.stderr


def installed(directory: Path, *packages: str | Path, python: str = sys.executable) -> Environment:
    subprocess.run([UV, "venv", "--quiet", "--python", python, directory / "venv"], check=True)
    (made := Environment(directory)).uv("install", *packages)
    return made


def hint(extra: str) -> str:
    return f"pip install 'restate-node-slim[{extra}]'"


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """The full one and the slim one, from a copy of the tree with the rests of an earlier build."""
    source = tmp_path_factory.mktemp("source")
    for name in ("restate_node", "docs", "config"):
        ignored = shutil.ignore_patterns("__pycache__", "build", "*.egg-info")
        shutil.copytree(ROOT / name, source / name, symlinks=True, ignore=ignored)
    for name in ("pyproject.toml", "setup.py", "LICENSE"):
        shutil.copy(ROOT / name, source)
    for project in (source, source / "config/slim"):
        (project / "build/lib/restate_node").mkdir(parents=True)
        (project / "build/lib" / STALE).touch()
        subprocess.run([UV, "build", "-q", "--wheel", "-o", source / "dist", project], check=True)
    return sorted((source / "dist").glob("*.whl"))


def test_both_wheels_have_the_same_files(wheels: list[Path]) -> None:
    """Goal: one source, with the manual. How: compare names and checksums."""
    full, slim = (
        {one.filename: one.CRC for one in _files(wheel) if ".dist-info/" not in one.filename}
        for wheel in wheels
    )
    assert full == slim and STALE not in full
    pages = {page.relative_to(ROOT).as_posix() for page in page_files().values()}
    assert {name for name in full if name.startswith("restate_node/manual/")} == pages


def _files(wheel: Path) -> list[ZipInfo]:
    with ZipFile(wheel) as archive:
        return archive.infolist()


def test_the_slim_one_runs_a_worker(tmp_path: Path, wheels: list[Path]) -> None:
    """Goal: workers need only the SDK, and all else says what to install. How: try each."""
    python = os.environ.get("WORKER_PYTHON", sys.executable)
    slim = installed(tmp_path, "--no-index", wheels[1], python=python)
    slim.uv("install", SDK, "pytest")
    [port] = free_ports(1)
    address = f"http://127.0.0.1:{port}"
    (tmp_path / "shop.py").write_text(APPLICATION.replace("shipped", "sent"))
    worker = [tmp_path / "venv/bin/restate-node", "worker", "shop:app", "--connect", address]
    with cluster(tmp_path / "nodes", 1, f"workers.bind-port = {port}") as [node]:
        assert slim.output("python", "-c", WORKER, address) == "shipped a lamp\n"
        with subprocess.Popen([*worker, "--name", "shop", "--version", "2"], cwd=tmp_path) as one:
            try:
                listing = f"{node.admin}/deployments"
                eventually(lambda: b"shop/2" in http(listing)[1], WITHIN_S, "the new version")
                assert call(f"{node.ingress}/Shop/order", "a desk") == "sent a desk"
            finally:
                one.terminate()
    for command in ("restate-node", "restate-node dev a:b", "restatectl status", "restate-ingest"):
        assert hint("node") in slim.refusal(*command.split())
    for program in (EMBEDDING, "from restate_node.testing import cluster"):
        errors = slim.run("python", "-c", program).stderr
        assert hint("node") in errors.splitlines()[-1] and "ImportError" not in errors
    (tmp_path / "test_two.py").write_text("def test_a(): ...\nasync def test_b(restate): ...\n")
    report = slim.run("pytest", "test_two.py").stdout
    assert "1 passed, 1 error" in report and hint("node") in report


def test_the_extra_node_embeds_one(tmp_path: Path, wheels: list[Path]) -> None:
    """Goal: it runs `embedded` and `dev`, and neither an operator nor a remedy of
    `doctor` needs SQL or a port. How: try each.
    """
    locked = ("--constraint", ROOT / "constraints.txt")
    node = installed(tmp_path, "--compile-bytecode", *locked, f"{wheels[1]}[node]")
    node.uv("install", SDK)
    lines = (line for line in remedy_commands() if "--addresses" not in line)
    remedies = [line.replace("invocation 1", f"invocation {INVOCATION}") for line in lines]
    said = json.loads(node.output("python", "-c", EMBEDDING, *remedies))
    for line in remedies:
        assert not UNAVAILABLE.search(said["remedies"][line]), line
    assert (said["call"], said["open"]) == ("shipped a lamp", 3)
    assert "waits for" in said["why"] and "Shop/order" in said["list"], said
    assert all("Cancelled 1 of 1 " in said[way] for way in ("by id", "by filter")), said
    assert said["doctor"].startswith("healthy"), said
    assert hint("sql") in said["where"] and hint("sql") in said["sql"], said
    assert node.output("restatectl", "docs", "no-answer").startswith("## no-answer")

    (tmp_path / "cart").mkdir()
    (tmp_path / "cart/cart.py").write_text(SHOP)
    command = (str(tmp_path / "venv/bin/restate-node"), "dev", "cart:app")
    with running(command, tmp_path / "cart") as dev:
        assert call(f"{ready(dev)}/Cart/a/add", 2) == 2

    for table in ("backup", "worker.snapshots"):
        configured = NodeProcess(tmp_path, table.replace(".", "-"))
        configured.keys = [
            f'{table}.destination = "s3://bucket"',
            f'{table}.aws-endpoint-url = "https://127.0.0.1:{free_ports(1)[0]}"',
        ]
        configured.write_config()
        done = node.run("restate-node", "--config", str(configured.config))
        assert done.returncode == 1 and hint("s3") in done.stderr.splitlines()[-1], done.stderr


def test_the_full_one_has_sql_and_reports_the_other(tmp_path: Path, wheels: list[Path]) -> None:
    """Goal: nothing is missing, and both in one environment are noticed. How: add the slim one,
    remove it, and follow the remedy.
    """
    full = installed(tmp_path, wheels[0], SDK)
    said = json.loads(full.output("python", "-c", EMBEDDING))
    assert "Shop/wait" in said["where"] and "embedded" in said["sql"], said
    full.uv("install", wheels[1])
    assert "removing one breaks the other" in full.run("restatectl", "--version").stderr
    full.uv("uninstall", "restate-node-slim")
    assert full.run("python", "-c", "from restate_node import connect").returncode == 1
    full.uv("uninstall", "restate-node", "restate-node-slim")
    full.uv("install", wheels[0])
    assert full.run("restatectl", "--version").stderr == ""
