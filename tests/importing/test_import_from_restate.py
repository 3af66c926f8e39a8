"""`restatectl import` beside Restate's own server, which npm installs. `trial.py` has the steps."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.manual.test_typescript_page import node_js

HERE = Path(__file__).parent
APART = ("unshare", "-rnpf", "--kill-child", "--mount-proc")
WITH_LOOPBACK = ("sh", "-c", 'ip link set lo up; "$@"', "sh")


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.needs("namespaces")
@pytest.mark.parametrize(
    ("release", "sdk", "nodes"),
    [("1.8.1", "python", 3), ("1.8.1", "typescript", 1), ("1.7.12", "python", 1)],
)
def test_an_invocation_in_each_state_ends_here(
    tmp_path: Path, release: str, sdk: str, nodes: int
) -> None:
    """Goal: no step runs twice, and old keys, ids and awakeables work. How: a ledger of steps."""
    environment = os.environ | {"PATH": node_js(tmp_path / "programs")}
    packages = f"@restatedev/restate-server@{release}", "@restatedev/restate-sdk"
    install = ["npm", "install", "--silent", "--ignore-scripts", "--prefix", tmp_path, *packages]
    subprocess.run(install, env=environment, check=True)
    [server] = tmp_path.glob("node_modules/@restatedev/restate-server-*/bin/restate-server")
    service = [sys.executable, HERE / "shop_service.py"]
    if sdk == "typescript":
        service = ["node", shutil.copy(HERE / "shop_service.mjs", tmp_path)]
    trial = [sys.executable, "-m", "tests.importing.trial", tmp_path, server, str(nodes), *service]
    subprocess.run(
        [*APART, *WITH_LOOPBACK, *trial], env=environment, cwd=HERE.parents[1], check=True
    )
