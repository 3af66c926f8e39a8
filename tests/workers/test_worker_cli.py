"""`restate-node worker` and `restatectl workers`, as processes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from restate_node.client.api import worker_cli
from tests.access.guarded_node import ENTRIES, running, token, write_tokens
from tests.conventions.sources import ROOT
from tests.ports import free_ports
from tests.process.node_processes import eventually, http

SHOP = """
import asyncio, multiprocessing, restate, time

shop = restate.Service("Shop")

async def pack():
    with open("steps", "a") as steps:
        steps.write("x")
    await asyncio.sleep(1)

@shop.handler()
async def order(ctx: restate.Context, number: int) -> None:
    await ctx.run_typed("pack", pack)

def end_a_child():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[5])
    child.start()
    child.terminate()
    child.join()
    return child.exitcode

@shop.handler()
async def fork(ctx: restate.Context, number: int) -> int:
    return await ctx.run_typed("fork", end_a_child)

app = restate.app([shop])
"""
SLIM = """
import sys
import restate

class Slim:
    def find_spec(self, name, *_):
        if name.partition(".")[0] not in {*sys.stdlib_module_names, *had, "restate_node", "shop"}:
            raise ModuleNotFoundError(name, name=name)

had = "restate httpx httpcore h11 h2 hpack hyperframe anyio certifi idna".split()
for name in [name for name in sys.modules if name.startswith(("msgspec", "pydantic"))]:
    del sys.modules[name]
sys.meta_path.insert(0, Slim())
from restate_node.__main__ import main
sys.exit(main())
"""
"""The script, with only the standard library and the SDK with its client."""


@contextmanager
def worker(directory: Path, port: int, name: str, *flags: str) -> Iterator[subprocess.Popen[str]]:
    (directory / "shop.py").write_text(SHOP)
    arguments = ["worker", "shop:app", "--connect", f"http://127.0.0.1:{port}", *flags]
    with subprocess.Popen(
        [sys.executable, "-c", SLIM, *arguments],
        cwd=directory,
        env={**os.environ, "RESTATE_AUTH_TOKEN": token(name)},
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ([], "--connect"),
        (["--connect", "x", "--concurrency", "0"], "give 1 or more"),
        (["--connect", "x", "--stop-timeout", "soon"], "such as 30s"),
    ],
)
def test_bad_flags(flags: list[str], expected: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: one line, before the application is loaded. How: a table."""
    with pytest.raises(SystemExit, match="2"):
        worker_cli.main(["missing:app", *flags])
    (line,) = capsys.readouterr().err.splitlines()
    assert expected in line


def test_an_exit_at_import_is_reported(tmp_path: Path, monkeypatch, capsys) -> None:
    """Goal: the worker does not end without a word. How: the module is a script without a guard."""
    (tmp_path / "unguarded.py").write_text("import sys\nsys.exit()\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    with pytest.raises(SystemExit):
        worker_cli.main(["unguarded:app", "--data-dir", "data"])
    assert "the import of unguarded has called sys.exit(None)" in capsys.readouterr().err


@pytest.mark.process
def test_a_worker_imports_only_the_standard_library() -> None:
    """Goal: the slim installation needs no dependencies. How: a Python without site-packages."""
    program = f"from restate_node import connect, stream; import {worker_cli.__name__}"
    subprocess.run([sys.executable, "-S", "-c", program], cwd=ROOT, check=True)


@pytest.mark.process
@pytest.mark.medium
def test_a_worker_from_its_start_to_its_end(tmp_path: Path) -> None:
    """Goal: it waits for its node, is listed, lets a step end its child, and ends its step at
    SIGTERM; a wrong token ends it. How: a slim worker starts before the node.
    """
    (port,), steps = free_ports(1), tmp_path / "steps"
    lines = write_tokens(tmp_path, ENTRIES), f"workers.bind-port = {port}", 'auth.mode = "off"'
    with worker(tmp_path, port, "serve", "--version", "v1", "--concurrency", "2") as first:
        assert "cannot reach" in first.stderr.readline()
        with running(tmp_path, *lines, 'workers.move-after = "never"') as node:
            assert "serving shop:app" in first.stderr.readline()
            (listed,) = node.ctl_json("workers")["workers"]
            assert (listed["application"], listed["version"], listed["slots"]) == ("shop", "v1", 2)
            assert f":{first.pid} " in node.ctl("workers", "list", "--extra").out
            assert node.ctl_json("workers", "use", "shop", "v1")["version"] == "v1"
            assert node.ctl_json("workers", "pin", "shop", "v1")["workers"] == 1
            assert node.ctl_json("workers", "unpin", "shop") == {"application": "shop"}
            assert node.ctl_json("sql", "select slots from workers") == [{"slots": 2}]
            assert node.ctl_json("deployments", "check", "connect://shop/v1")["misfits"] == []
            assert json.loads(http(f"{node.ingress}/Shop/fork", b"1")[1]) == -signal.SIGTERM

            invocation = json.loads(http(f"{node.ingress}/Shop/order/send", b"1")[1])[
                "invocationId"
            ]
            eventually(steps.exists, 30, "the step begins", [node])
            first.terminate()
            assert (first.wait(30), first.stderr.read()) == (0, "")
            with worker(tmp_path, port, "wrong") as refused:
                (line,) = refused.stderr.read().splitlines()
                assert refused.wait(30) == 1 and "the token is not known" in line
            with worker(tmp_path, port, "serve", "--version", "v1"):
                assert (
                    http(f"{node.ingress}/restate/invocation/{invocation}/attach", None, 30)[0]
                    == 200
                )
            assert steps.read_text() == "x"
