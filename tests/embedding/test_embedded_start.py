"""What the start of an embedded application overlaps, and what it leaves for later."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.embedding.embedded_nodes import ROOT, output_of

pytestmark = pytest.mark.process

PROGRAM = """
import os, shutil, sys, threading
from pathlib import Path
import restate, restate_node

service = restate.Service("Echo")

@service.handler()
async def echo(ctx, value):
    return value

embedding = restate_node.embedded(restate.app([service]), sys.argv[1])
"""
NODE_HOOK = """
import sys
from pathlib import Path

def on_event(event, arguments):
    if event == "import" and arguments[0] == "starlette" and Path("slow-disk").exists():
        Path("slow-disk").read_text()
    if event == "socket.bind" and Path("binding").exists():
        with open("binding", "w") as pipe:
            pipe.write("the node starts")
            Path("binding").unlink()

if "restate_node.node.embedded" in sys.orig_argv:
    sys.addaudithook(on_event)
"""


async def run_program(directory: Path, rest: str) -> str:
    """A pipe `slow-disk` blocks a late import of the program's node."""
    home = directory.parent
    site = home / "site-packages"
    site.mkdir(exist_ok=True)
    (site / "sitecustomize.py").write_text(NODE_HOOK)
    (home / "program.py").write_text(PROGRAM + rest)
    variables = os.environ | {"PYTHONPATH": str(site)}
    code, printed = await output_of("program.py", directory, cwd=home, env=variables)
    assert code == 0, printed
    return printed


@pytest.mark.medium
async def test_a_late_import_stalls_no_call(directory: Path) -> None:
    """Goal: what the start leaves for later is imported beside the loop. How: make a call while
    the import of the admin API hangs.
    """
    rest = """
os.mkfifo("slow-disk")
with embedding as node:
    assert node.client.service_call(echo, 1) == 1
    listing = threading.Thread(target=node.invocations)
    listing.start()
    with open("slow-disk", "w"):
        assert node.client.service_call(echo, 2) == 2
        assert listing.is_alive()
        os.remove("slow-disk")
    listing.join()
"""
    await run_program(directory, rest)


@pytest.mark.slow
async def test_a_node_imports_its_own_release_after_an_upgrade(directory: Path) -> None:
    """Goal: pip may replace the files of a running node. How: a copy of the package, whose files
    are removed or broken before the first use of the admin API and of the metrics. SQL needs a
    new process, so its error names the remedy.
    """
    shutil.copytree(ROOT / "restate_node", directory.parent / "site-packages" / "restate_node")
    rest = """
package = Path("site-packages/restate_node")
assert package.samefile(restate_node.__path__[0])
with embedding as node:
    package.with_name("restate_node-99.0.dist-info").mkdir()
    shutil.rmtree(package / "roles" / "admin" / "rest")
    for source in package.rglob("*.py"):
        source.write_text("raise ImportError('another release')")
    assert node.client.service_call(echo, 1) == 1
    assert len(node.admin("GET", "/services")["services"]) == 1
    assert "restate_" in node.metrics()
    try:
        node.admin("POST", "/query", {"query": "select max(length(key)) from state"})
    except restate.HttpError as error:
        print(str(error).rpartition(": ")[2], end="")
"""
    assert await run_program(directory, rest) == "restart the node"


@pytest.mark.slow
async def test_the_sources_are_read_while_the_node_starts(directory: Path) -> None:
    """Goal: the digest of a large project does not delay the node. How: the read of the program's
    file and the node's first `bind` wait for each other, at a pipe.
    """
    rest = """
os.mkfifo("binding")

def on_event(event, arguments):
    if event == "open" and str(arguments[0]) == __file__ and Path("binding").exists():
        print(Path("binding").read_text(), end="")

sys.addaudithook(on_event)
with embedding:
    pass
"""
    assert await run_program(directory, rest) == "the node starts"


@pytest.mark.slow
async def test_the_sources_are_read_before_a_fork(directory: Path) -> None:
    """Goal: a preloaded worker keeps the version of its code. How: the file changes after the
    fork, which would otherwise give a warning.
    """
    rest = """
if os.fork():
    sys.exit(os.wait()[1] != 0)
Path(__file__).write_text(Path(__file__).read_text().replace("return value", "return 0"))
with embedding as node:
    assert node.client.service_call(echo, 1) == 1
"""
    assert await run_program(directory, rest) == ""
