"""The first walks, of the README and of the services page: pasted, with real crashes."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.manual.pages import (
    Paste,
    Shell,
    clone,
    pastes,
    perform,
    section,
    with_ports,
)
from tests.ports import free_ports
from tests.testing.test_testing_page import FILE

SERVICES = (ROOT / "docs/building/services.md").read_text("utf-8")
OWN = ("15122", "19070", "18080", "19080")
DEFAULTS = ("5122", "9070", "8080", "9080")
FEW_PARTITIONS = {"RESTATE_DEFAULT_NUM_PARTITIONS": "4"}


def first_service() -> str:
    """The section, as a reader finds it."""
    return section(SERVICES, "A first service")


def generation(printed: str) -> int:
    """The generation of N1 in the printed list of nodes."""
    found = re.search(r"^N1 +(\d+) ", printed, re.MULTILINE)
    assert found, printed
    return int(found[1])


def test_a_node_that_runs_already_does_not_matter() -> None:
    """Goal: the walk works beside the node that a reader started before. How: its ports."""
    used = set(re.findall(r"(?:port = |localhost:|127\.0\.0\.1:|--port )(\d+)", first_service()))
    assert used == set(OWN)
    assert not used & set(DEFAULTS)


@pytest.mark.process
def test_a_node_is_killed_in_mid_handler(tmp_path: Path) -> None:
    """Goal: the first commands that users paste work, and the crash that the text promises
    happens. How: paste them in a directory that has this environment.
    """
    with clone(tmp_path, FEW_PARTITIONS) as shell:
        walk(shell)


@pytest.mark.process
@pytest.mark.slow
def test_a_fastapi_application_serves_and_calls(tmp_path: Path) -> None:
    """Goal: handlers can be mounted in FastAPI. How: paste the section after the first service."""
    ports = {shown: free_ports(1)[0] for shown in (*OWN, "18000")}
    serving = with_ports(section(SERVICES, "Serving a Python service"), ports)
    with clone(tmp_path, FEW_PARTITIONS) as shell:
        for paste in pastes(with_ports(first_service(), ports))[:2]:
            perform(shell, paste)
        shell.paste(f"cat > web.py <<'END'\n{dict(FILE.findall(serving))['web.py']}END")
        for paste in pastes(serving):
            perform(shell, paste)
        assert "/restate/invoke/Greeter/greet HTTP/2" in shell.paste("cat web.log")


async def test_the_session_object(restate) -> None:
    """Goal: the page's session keeps a database for each key. How: call it in virtual time."""
    names: dict[str, object] = {}
    exec(compile(dict(FILE.findall(SERVICES))["visits.py"], "", "exec", dont_inherit=True), names)
    await restate.register(names["app"])
    assert [await restate.call(f"Visits/{key}/record", "/") for key in "aab"] == [1, 2, 1]


def walk(shell: Shell) -> dict[str, int]:
    """Paste every block, on free ports; compare the output with the page and the node's generation
    with the one before the crash. Returns the ports, by those of the page.
    """
    ports = {shown: free_ports(1)[0] for shown in OWN}
    *before, crash, after = pastes(with_ports(first_service(), ports))
    assert "kill -9" in crash.commands
    nodes = Paste(after.commands.splitlines()[-1])
    for paste in before:
        perform(shell, paste)
    assert generation(perform(shell, nodes)) == 2
    perform(shell, crash)
    assert generation(perform(shell, after)) == 3
    return ports
