"""The package beside the newest SDK and the frameworks that its users have, without our
constraints. `test_typescript_page.py` takes the newest SDK for TypeScript.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.test_oldest_sdk import FIXTURE_AND_DEV
from tests.conventions.sources import ROOT

pytestmark = pytest.mark.slow

UV = Path(sys.executable).with_name("uv")
FRAMEWORKS = [
    "pydantic-ai",
    "google-adk",
    "openai-agents",
    "langgraph",
    "fastapi[standard]",
    "django",
]
WITH_THE_SDK = [
    "wire/test_installed_sdk.py",
    "testing/test_sessions.py",
    "testing/test_libraries.py",
    "embedding/test_embedded_calls.py",
    *FIXTURE_AND_DEV,
]
AGENT_TEST = """
import pytest, restate as sdk
from pydantic_ai import Agent
from pydantic_ai.models.test import TestModel
from restate.ext.pydantic import RestateAgent

agent, support = Agent(TestModel(custom_output_text="on shelf three")), sdk.Service("Support")

@agent.tool_plain
def find(order: str) -> str:
    return "shelf-3"

durable = RestateAgent(agent)

@support.handler()
async def ask(ctx: sdk.Context, question: str) -> str:
    return (await durable.run(question)).output

@pytest.mark.restate(app=sdk.app([support]))
async def test_agent(restate):
    assert await restate.call("Support/ask", "Where?") == "on shelf three"
"""


def run(*command: str | Path, given: str = "") -> str:
    """The output of a command that must succeed."""
    done = subprocess.run(command, input=given, text=True, capture_output=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def resolved(requirement: str, *beside: Path) -> list[str]:
    """The version of a requirement that an installation gets."""
    options = ("--quiet", "--no-header", "--no-annotate", "--python", sys.executable)
    pins = run(UV, "pip", "compile", *options, "-", *beside, given=requirement).splitlines()
    return [pin for pin in pins if pin.startswith(requirement.partition("[")[0] + "==")]


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_no_framework_is_held_back(framework: str) -> None:
    """Goal: our bounds cost no user a release. How: resolve it alone, and beside us."""
    assert resolved(framework, ROOT / "pyproject.toml") == resolved(framework) != []


def test_the_newest_sdk_and_an_agent_work(tmp_path: Path) -> None:
    """Goal: the next SDK that needs something new is noticed. How: a new environment runs the
    tests of the SDK, and a Pydantic AI agent in virtual time.
    """
    python = tmp_path / "venv" / "bin" / "python"
    run(UV, "venv", "--quiet", "--python", sys.executable, tmp_path / "venv")
    newest = (
        "restate-sdk[client,serve,pydantic-ai]",
        "pytest",
        "pytest-asyncio",
        "hypothesis",
        "psutil",
        "hypercorn",
    )
    run(UV, "pip", "install", "--quiet", "--python", python, "--editable", ROOT, *newest)
    # Beyond the range that we declare.
    run(UV, "pip", "install", "--quiet", "--python", python, "-P", "restate-sdk", newest[0])
    (tmp_path / "test_agent.py").write_text(AGENT_TEST)
    run(python, "-m", "pytest", tmp_path / "test_agent.py")
    run(python, "-m", "pytest", *(ROOT / "tests" / name for name in WITH_THE_SDK))
