"""The pages of the guide that start programs, followed from top to bottom."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest

from restate_node.runtime.manual import topics
from tests.embedding.embedded_nodes import end_node
from tests.ports import free_ports
from tests.promises.pages import FILE, pastes, perform, terminal, with_ports

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.mark.parametrize(
    "topic", ["tutorial", "background-jobs", "embedded/in-fastapi", "workers/a-first-worker"]
)
def test_a_reader_sees_what_the_page_shows(tmp_path: Path, topic: str) -> None:
    """Goal: the page works as written. How: save each file, and paste the commands after it."""
    node, admin, ingress, workers, web = free_ports(5)
    ports = {"9070": admin, "8080": ingress, "9072": workers, "8000": web}
    text = with_ports(topics()[topic].text, ports)
    variables = {
        "RESTATE_BIND_PORT": str(node),
        "RESTATE_ADMIN__BIND_PORT": str(admin),
        "RESTATE_INGRESS__BIND_PORT": str(ingress),
    }
    _, *parts = FILE.split(text)
    assert parts
    try:
        with terminal(tmp_path, variables) as shell:
            shell.paste(f"PATH={Path(sys.executable).parent}:$PATH")
            for name, code, after in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
                (tmp_path / name).write_text(code, "utf-8")
                for paste in pastes(after):
                    perform(shell, paste)
    finally:
        asyncio.run(end_node(tmp_path / "restate-data"))
