"""The README's example and those in `examples/`, run by the commands that their pages show."""

from __future__ import annotations

import asyncio
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from restate_node.types.workers.embedding import NODE_NAME
from tests.conventions.sources import ROOT
from tests.embedding.embedded_nodes import end_node
from tests.manual.pages import Paste, Shell, pastes, perform, section, terminal, with_ports
from tests.ports import HOST, free_ports
from tests.process.node_processes import READY_WITHIN_S, eventually, http
from tests.tasks.test_first_task import FIRST_TASK
from tests.tools.dev.running_command import running
from tests.tools.dev.test_dev_sessions import SHOP, call, ready

pytestmark = pytest.mark.process

EXAMPLES = (ROOT / "examples" / "README.md").read_text("utf-8")
UV = f"{Path(sys.executable).with_name('uv')} --quiet"


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """A terminal in `tmp_path`. The nodes that its programs have started end with it."""
    with terminal(tmp_path) as made:
        yield made
    for node in tmp_path.glob(f"*/restate-data/{NODE_NAME}"):
        asyncio.run(end_node(node.parent))


@pytest.fixture
def in_clone(shell: Shell) -> Shell:
    """The same with this environment, as in a clone."""
    shell.paste(f"ln -s {sys.prefix} .venv; . .venv/bin/activate")
    return shell


def run_the_first_example(shell: Shell) -> None:
    """Paste it, and compare the output. Each shell has its own words around `Killed`."""
    (paste,) = pastes(section((ROOT / "README.md").read_text("utf-8"), "A first example"))
    printed = re.sub(".*Killed.*", "Killed", shell.paste(paste.commands))
    assert re.sub("(?m)^attempt failed .*\n", "", printed) == paste.shown


def enter(shell: Shell, directory: Path, example: str) -> None:
    """Change to a copy of the example."""
    ignored = shutil.ignore_patterns("restate-data")
    shutil.copytree(ROOT / "examples" / example, directory / example, ignore=ignored)
    shell.paste(f"cd {directory / example}")


def run_the_shop(shell: Shell, directory: Path) -> None:
    """Order, kill uvicorn, start it again, and approve."""
    port, page = free_ports(2)
    walk = with_ports(section(EXAMPLES, "A shop"), {"8000": port})
    start, order, waiting, approve, paid = pastes(walk)
    enter(shell, directory, "shop")

    def run_once(change: Paste, poll: Paste) -> None:
        shell.paste(f"PAGE_PORT={page} {start.commands.strip()} > web.log 2>&1 &")
        eventually(lambda: http(f"http://{HOST}:{port}/docs")[0], READY_WITHIN_S, "uvicorn")
        perform(shell, change)
        eventually(lambda: poll.matches(shell.paste(poll.commands)), READY_WITHIN_S, poll.shown)
        assert http(f"http://{HOST}:{page}/ui/")[0] == 200
        shell.paste("kill -9 $!; wait $!")

    run_once(order, waiting)
    run_once(approve, paid)


@pytest.mark.medium
def test_the_first_example_goes_on_after_its_crash(in_clone: Shell) -> None:
    """Goal: the first commands that users paste work. How: paste them."""
    run_the_first_example(in_clone)


@pytest.mark.slow
def test_the_shop_keeps_an_order_through_a_kill(in_clone: Shell, tmp_path: Path) -> None:
    """Goal: the shop needs one command, and its page is true. How: paste the section."""
    run_the_shop(in_clone, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(("example", "title"), [("agent", "An agent"), ("script", "A script")])
def test_a_program_prints_what_its_page_shows(
    in_clone: Shell, tmp_path: Path, example: str, title: str
) -> None:
    """Goal: each needs one command. How: paste it in a copy of its directory."""
    enter(in_clone, tmp_path, example)
    (paste,) = pastes(section(EXAMPLES, title))
    perform(in_clone, paste)


@pytest.mark.slow
@pytest.mark.parametrize(
    "install",
    [
        f"{UV} build --wheel source && {UV} pip install source/dist/*.whl",
        f'{UV} pip install "git+file://$PWD/source"',
    ],
    ids=["wheel", "git address"],
)
def test_an_installation_needs_no_checkout(shell: Shell, tmp_path: Path, install: str) -> None:
    """Goal: the package has all that the first hour needs. How: install it into a new environment;
    run `dev`, the first example and a task, and then the shop with its packages.
    """
    printed = shell.paste(
        f"git clone --quiet {ROOT} source && {UV} venv --seed --python {sys.executable} && "
        f". .venv/bin/activate && {install} && echo installed"
    )
    assert printed.endswith("installed\n"), printed
    shutil.rmtree(tmp_path / "source")

    (tmp_path / "cart").mkdir()
    (tmp_path / "cart" / "cart.py").write_text(SHOP)
    command = (str(tmp_path / ".venv" / "bin" / "restate-node"), "dev", "cart:app")
    with running(command, tmp_path / "cart") as dev:
        assert call(f"{ready(dev)}/Cart/a/add", 2) == 2

    run_the_first_example(shell)
    task = f"cd $(mktemp -d) && cat > jobs.py <<'END'\n{FIRST_TASK}END\npython jobs.py"
    assert shell.paste(task) == "7 at 150 dpi\n"
    packages = re.search(r"^\| \[shop\].*`(.*)`", EXAMPLES, re.MULTILINE)
    assert packages
    shell.paste(f"{UV} pip install {packages[1]}")
    run_the_shop(shell, tmp_path)
