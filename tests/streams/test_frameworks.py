"""The code of docs/building/agents.md with the real libraries, which only this test installs."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

import restate_node
from restate_node.embedding import StreamEvent
from tests.embedding.embedded_nodes import end_node
from tests.ports import HOST, free_ports
from tests.process.node_processes import eventually, guarded
from tests.streams.mock_model import mock_model
from tests.streams.readers import text_of
from tests.web_ui.shop import cluster

pytestmark = [pytest.mark.process, pytest.mark.slow]

WITHIN_S = 60
PACKAGES = (
    "langchain",
    "langchain-openai",
    "openai-agents",
    "pydantic-ai-harness==0.75.0",  # `restate.agents` of SDK 1.5.5 fails with the newest.
    "pydantic-ai-slim[openai]",
)
HANDLERS = ("Chat/openai", "Chat/pydantic", "Chat/langchain", "Chat/openai_agents")
SESSION = "Assistant/a/chat"


@pytest.fixture(scope="module")
def libraries(tmp_path_factory: pytest.TempPathFactory) -> Path:
    uv, directory = Path(sys.executable).with_name("uv"), tmp_path_factory.mktemp("libraries")
    install = (uv, "pip", "install", "--quiet", "--python", sys.executable)
    subprocess.run([*install, "--target", directory, *PACKAGES], check=True)
    return directory


@pytest.fixture(params=["embedded", "connected"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "embedded":
        yield str(tmp_path)
        asyncio.run(end_node(tmp_path))
        return
    (port,) = free_ports(1)
    with cluster(tmp_path, 1, f"workers.bind-port = {port}"):
        yield f"http://{HOST}:{port}"


@contextmanager
def worker(place: str, variables: dict[str, str]) -> Iterator[None]:
    """It is killed at the end."""
    command = guarded([sys.executable, str(Path(__file__).with_name("framework_worker.py")), place])
    with subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE) as child:
        try:
            assert child.stdout is not None and b"ready\n" in child.stdout
            yield
        finally:
            child.kill()


def test_the_text_equals_the_result(libraries: Path, place: str, capfd: Any) -> None:
    """Goal: no finished answer vanishes, and no broken one stays. How: each agent answers, is
    suspended in a tool, loses an answer to an error and one to a kill, and answers again.
    """
    readers: dict[str, list[StreamEvent]] = {target: [] for target in (*HANDLERS, SESSION)}
    join: Any = restate_node.connect if place.startswith("http://") else restate_node.embedded

    def texts() -> set[str | None]:
        return {text_of(events).get("answer") for events in readers.values()}

    def suspended() -> list[Any]:
        return node.invocations(service="Chat", status="suspended")

    with mock_model() as variables, ThreadPoolExecutor(5) as threads, ExitStack() as stack:
        variables["PYTHONPATH"] = str(libraries)
        with worker(place, variables):
            node = stack.enter_context(join(None, place))
            ends = []
            for target, events in readers.items():
                question = {"message": target} if target == SESSION else target
                sent = node.request("POST", f"/{target}/send", question)
                ends.append(threads.submit(events.extend, node.stream(sent["invocationId"])))
            eventually(lambda: len(suspended()) == len(readers), WITHIN_S, "suspensions")
            for invocation in suspended():
                node.request("POST", "/Chat/go", invocation.id)
            eventually(lambda: texts() == {"1a 1b 3a 3b "}, WITHIN_S, "the third requests")
        with worker(place, variables):
            for end in ends:
                end.result(WITHIN_S)
    assert texts() == {readers[one][-1].data["output"] for one in HANDLERS} == {"1a 1b 4a 4b "}
    assert "4a 4b" in str(readers[SESSION][-1].data["output"])
    assert "outside of steps" not in capfd.readouterr().err
