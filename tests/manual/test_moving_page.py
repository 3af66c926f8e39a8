"""The page for users of Restate's server: its script copies the state of virtual objects."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from tests.conventions.sources import ROOT
from tests.process.node_processes import NodeProcess, eventually
from tests.waiting import WAIT_S_MAX

SCRIPT = re.compile(r"```python\n# copy_state\.py\n(.*?)```", re.DOTALL)
SCOPES = ("acme", "globex")
STATE = {"k1": b"1", "ü/x": bytes(range(256))}


@pytest.mark.process
@pytest.mark.slow
def test_state_is_copied(tmp_path: Path) -> None:
    """Goal: users take the state of their objects along. How: run the page's script between two
    single nodes; both servers answer queries and take state in the same form as Restate's."""
    old, new = (
        NodeProcess(tmp_path / name, name, ("default-num-partitions = 2",)) for name in ("a", "b")
    )
    script = SCRIPT.search((ROOT / "docs/operating/coming-from-restate.md").read_text("utf-8"))
    assert script
    (tmp_path / "copy_state.py").write_text(script[1], "utf-8")
    try:
        for node in (old, new):
            node.start().wait_ready()
            eventually(lambda node=node: node.register_counter() == 201, 60, "a service", [node])
        for key, value in STATE.items():
            eventually(lambda key=key, value=value: old.patch_state(key, value) == 202, 60, key)
        for scope in SCOPES:
            state = {"scope": scope, "object_key": "k1", "new_state": {"tenant": scope}}
            post(f"{old.admin}/services/counter/state", state)
        eventually(lambda: len(rows(old)) == len(STATE) + len(SCOPES), 60, "state to copy", [old])
        command = [sys.executable, "copy_state.py", old.admin, new.admin]
        subprocess.run(command, cwd=tmp_path, check=True, timeout=60)
        eventually(lambda: rows(new) == rows(old), 60, "copied state", [new])
    finally:
        old.kill()
        new.kill()


def rows(node: NodeProcess) -> list[object]:
    """All state of all objects, in order."""
    query = "SELECT scope, service_key, key, value FROM state ORDER BY 1, 2, 3"
    return json.loads(post(f"{node.admin}/query", {"query": query}))["rows"]


def post(url: str, document: object) -> bytes:
    types = {"content-type": "application/json", "accept": "application/json"}
    with urlopen(Request(url, json.dumps(document).encode(), types), timeout=WAIT_S_MAX) as answer:
        return answer.read()
