"""The services of the page "Other languages", built and run as a reader would."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
from pathlib import Path

import psutil
import pytest

from tests.conventions.sources import ROOT
from tests.manual.pages import manual_page, section
from tests.manual.test_typescript_page import node_js
from tests.ports import free_ports
from tests.process.node_processes import eventually, http
from tests.tools.dev.running_command import RunningCommand, running

pytestmark = [pytest.mark.process, pytest.mark.slow]

FILE = re.compile(r"```\w+\n((?://|#|<!--) (\S+).*?)```", re.DOTALL)
BUILT_WITHIN_S = 3600
WITHIN_S = 120.0


def build(language: str, directory: Path, source: str = "") -> tuple[list[str], dict[str, str]]:
    """Write the files, and run all commands but the last. Returns that one, and its variables.

    `source` replaces the page's service, which is its first file.
    """
    text = section(manual_page("languages"), language)
    for number, (content, name) in enumerate(FILE.findall(text)):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(source if source and not number else content)
    variables = {
        "PATH": node_js(directory / "programs"),
        "CARGO_TARGET_DIR": os.environ.get("CARGO_TARGET_DIR", str(ROOT / "build/tools/cargo")),
        "CARGO_PROFILE_DEV_DEBUG": "0",
    }
    *steps, last = map(shlex.split, re.findall(r"```sh\n(.*?)```", text, re.DOTALL)[0].splitlines())
    for step in steps:
        environment = os.environ | variables
        subprocess.run(step, cwd=directory, env=environment, check=True, timeout=BUILT_WITHIN_S)
    return [*last[:2], "--port", str(*free_ports(1)), *last[2:]], variables


def addresses(dev: RunningCommand) -> tuple[str, str]:
    """Those of the admin API and the ingress, once the service is registered."""
    admin, ingress = dev.expect(r"^page +(\S+)/ui/")[1], dev.expect(r"^ingress +(\S+)")[1]
    eventually(lambda: "ready: 1 handler" in dev.printed, WITHIN_S, "the service is registered")
    return admin, ingress


@pytest.mark.parametrize(
    "language",
    [
        "TypeScript",
        pytest.param("Java", marks=pytest.mark.needs("jdk", "mvn")),
        pytest.param("Go", marks=pytest.mark.needs("go")),
        pytest.param("Rust", marks=pytest.mark.needs("cargo", "cc")),
    ],
)
def test_a_call_survives_the_node(language: str, tmp_path: Path) -> None:
    """Goal: the call ends, and its stored step ran once. How: kill -9 of the node once the journal
    has the sleep, then the same command again.
    """
    command, variables = build(language, tmp_path)
    with running(command, tmp_path, variables) as dev:
        admin, ingress = addresses(dev)
        invocation = json.loads(http(f"{ingress}/Greeter/Greet/send", b'"Ada"')[1])["invocationId"]
        journal = f"{admin}/invocations/{invocation}/journal"
        eventually(lambda: b"sleep" in http(journal)[1].lower(), WITHIN_S, "the handler sleeps")
        port = int(ingress.rpartition(":")[2])
        for child in psutil.Process(dev.process.pid).children(recursive=True):
            if any(each.laddr[1] == port for each in child.net_connections("tcp")):
                child.kill()
                break
        dev.expect("the node has ended")
        dev.process.wait(WITHIN_S)
        assert dev.printed.count("charged Ada") == 1
    with running(command, tmp_path, variables) as dev:
        _, ingress = addresses(dev)
        attach = f"{ingress}/restate/invocation/{invocation}/attach"
        assert http(attach, timeout_s=WITHIN_S) == (200, b'"Hello Ada"')
        assert "charged" not in dev.printed


@pytest.mark.needs("cargo", "cc")
def test_a_panic_is_the_handlers_fault(tmp_path: Path) -> None:
    """Goal: `dev` shows the retry, and points to the log. How: the Rust service, with a panic."""
    command, variables = build("Rust", tmp_path)
    source = tmp_path / "src/main.rs"
    source.write_text(source.read_text().replace("ctx.sleep(", "assert!(false); ctx.sleep("))
    with running(command, tmp_path, variables) as dev:
        http(f"{addresses(dev)[1]}/Greeter/Greet/send", b'"Ada"')
        dev.expect("retrying +Greeter/Greet .*reset the stream.*crashed")
