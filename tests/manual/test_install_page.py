"""The installation page: each way to install ends with a node that runs the first service."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.manual.pages import section, terminal
from tests.manual.test_readme_first_service import FEW_PARTITIONS, walk

NEW_ENVIRONMENT = f"{sys.executable} -m venv .venv; . .venv/bin/activate"


def run(*command: str | Path) -> None:
    """A command that must succeed."""
    subprocess.run(command, check=True)


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A clone of this repository, with a source distribution and a wheel in `dist`."""
    made, tools = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("tools")
    run("git", "clone", "--quiet", ROOT, made)
    run(sys.executable, "-m", "venv", tools)
    run(tools / "bin" / "pip", "install", "--quiet", "build")
    run(tools / "bin" / "python", "-m", "build", "--outdir", made / "dist", made)
    return made


def from_git_address() -> str:
    """The command of the page."""
    page = section((ROOT / "docs/guide/install.md").read_text("utf-8"), "From a Git address")
    found = re.search(r"`(pip install [^`]+)`", page)
    assert found
    return found[1]


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    "commands",
    [
        f'git clone --quiet "$SOURCE" here; cd here; make install PYTHON={sys.executable}',
        f"{NEW_ENVIRONMENT}; {from_git_address()}",
        f'{NEW_ENVIRONMENT}; pip install "$SOURCE"/dist/*.whl',
        f'{NEW_ENVIRONMENT}; pip install "$SOURCE"/dist/*.tar.gz',
    ],
    ids=["clone", "git address", "wheel", "source distribution"],
)
def test_an_installation_runs_the_first_service(
    tmp_path: Path, source: Path, commands: str
) -> None:
    """Goal: users start from what they have. How: install into a new environment with this Python,
    and paste the first service there; pip downloads the dependencies.
    """
    variables = {"SOURCE": str(source), "REPOSITORY": f"file://{source}", **FEW_PARTITIONS}
    with terminal(tmp_path, variables) as shell:
        printed = shell.paste(commands)
        programs = shell.paste(". .venv/bin/activate; which restate-node restatectl")
        assert programs.count(str(tmp_path)) == 2, printed
        walk(shell)


@pytest.mark.slow
@pytest.mark.process
def test_the_lowest_versions_run_the_first_service(tmp_path: Path, source: Path) -> None:
    """Goal: the package works in an environment that has older libraries. How: install the lowest
    versions that pyproject.toml allows, paste the first service, and query with a shortcut.
    """
    uv = Path(sys.executable).with_name("uv")
    with terminal(tmp_path, FEW_PARTITIONS) as shell:
        shell.paste(
            f"{NEW_ENVIRONMENT}; {uv} pip install --quiet --resolution lowest-direct "
            f"-r {source}/pyproject.toml; pip install --quiet --no-deps {source}"
        )
        ports = walk(shell)
        query = '{"query": "SELECT target FROM sys_invocation ORDER BY created_at DESC LIMIT 1"}'
        asking = f"curl -s localhost:{ports['19070']}/query -H accept:application/json -d '{query}'"
        assert "Greeter/greet" in shell.paste(asking)
        assert "restate_uptime" in shell.paste(f"curl -s localhost:{ports['15122']}/metrics")
