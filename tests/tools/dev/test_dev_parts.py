"""The parts of `restate-node dev` that need no node."""

from __future__ import annotations

import asyncio
import json
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest
from watchfiles import Change

from restate_node.node.config.keys import known_keys
from restate_node.runtime.real.host import applications
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.tools.dev import serving
from restate_node.tools.dev.call_feed import CallFeed, RowDeduplicator
from restate_node.tools.dev.command import parse
from restate_node.tools.dev.console import DevError
from restate_node.tools.dev.curl_examples import curl_lines, example
from restate_node.tools.dev.directory import claim
from restate_node.tools.dev.file_watcher import FileWatcher, is_source
from restate_node.tools.dev.node_setup import DEFAULTS, node_setup
from restate_node.tools.dev.process_group import Program, process_group
from restate_node.tools.dev.services import SOURCE_SUFFIXES, command_service, python_service
from tests.ports import HOST
from tests.tools.dev.running_command import is_alive
from tests.waiting import until


def names(directory: Path) -> set[str]:
    """All files below it."""
    return {str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()}


def test_fresh_removes_only_the_node(tmp_path: Path) -> None:
    """Goal: `--fresh` deletes nothing of the user. How: their files lie beside the node's."""
    with claim(tmp_path, is_fresh=False):
        ours = names(tmp_path)
        for name in ("node/db/CURRENT", "notes/today.txt"):
            (tmp_path / name).parent.mkdir(parents=True)
            (tmp_path / name).touch()
        with pytest.raises(DevError, match="another"), claim(tmp_path, is_fresh=True):
            pass
    with claim(tmp_path, is_fresh=False):
        assert names(tmp_path) == {*ours, "node/db/CURRENT", "notes/today.txt"}
    with claim(tmp_path, is_fresh=True):
        assert names(tmp_path) == {*ours, "notes/today.txt"}


@pytest.mark.parametrize("below", [".", "node/CURRENT"])
def test_other_directories_stay_untouched(tmp_path: Path, below: str) -> None:
    """Goal: a wrong --data-dir costs no data. How: name another node's directory, and a file."""
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / "CURRENT").touch()
    with pytest.raises(DevError, match="--data-dir"), claim(tmp_path / below, is_fresh=True):
        pass
    assert names(tmp_path) == {"node/CURRENT"}


def test_options_of_the_user_win(tmp_path: Path) -> None:
    """Goal: the node is on loopback, with long timeouts, unless a file says otherwise. How: one."""
    config = tmp_path / "node.toml"
    config.write_text('admin.bind-port = 7001\nworker.invoker.abort-timeout = "1s"\n')
    with claim(tmp_path / "data", is_fresh=False) as directory:
        setup = node_setup(directory, str(config), HOST)
        with pytest.raises(DevError, match="cannot be read"):
            node_setup(directory, str(tmp_path / "missing.toml"), HOST)
    assert DEFAULTS.keys() <= known_keys()
    assert setup.admin_url == f"http://{HOST}:7001"
    assert setup.program.variables["RESTATE_BIND_IP"] == HOST
    assert setup.program.variables["RESTATE_WORKER__INVOKER__CONNECT_TIMEOUT"] == "1d"
    assert "RESTATE_WORKER__INVOKER__ABORT_TIMEOUT" not in setup.program.variables


@pytest.mark.parametrize("key", ["listen-mode", "admin.listen-mode", "ingress.listen-mode"])
def test_a_port_that_is_only_a_socket_is_refused(key: str, tmp_path: Path) -> None:
    """Goal: `dev` names the cause instead of waiting for that port. How: each of the keys."""
    config = tmp_path / "node.toml"
    config.write_text(f'{key} = "unix"\n')
    refusal = pytest.raises(DevError, match="needs TCP ports")
    with claim(tmp_path / "data", is_fresh=False) as directory, refusal:
        node_setup(directory, str(config), HOST)


@pytest.mark.parametrize(
    ("line", "application", "command"),
    [
        ("shop:api", "shop:api", []),
        ("--fresh shop", "shop:app", []),
        ("shop.py", "shop:app", []),
        ("../src/my-shop.py:api", "../src/my-shop.py:api", []),
        ("store.shop:app", "store.shop:app", []),
        ("--port 1 -- npm run dev -- --fresh", None, ["npm", "run", "dev", "--", "--fresh"]),
    ],
)
def test_command_lines(line: str, application: str | None, command: list[str]) -> None:
    """Goal: the usual spellings work. How: a table."""
    given = parse(line.split())
    assert (given.application, given.command) == (application, command)


@pytest.mark.parametrize(
    "line", ["", "--", "shop -- npm", "a:b:c", "--port 0 shop", "--watch nowhere shop", "npm run"]
)
def test_wrong_command_lines(line: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: a mistake gets one line. How: a table."""
    with pytest.raises(SystemExit, match="2"):
        parse(line.split())
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_services_that_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the error names the remedy. How: no program, a port in use, no SDK."""
    anywhere = ListenAddress(HOST, 0)
    with pytest.raises(DevError, match="install it"):
        command_service(["no-such-program"], anywhere)
    with python_service("shop:app", anywhere) as other, pytest.raises(DevError, match="--port"):
        command_service([sys.executable], other.address)
    monkeypatch.setitem(sys.modules, "restate", None)
    with pytest.raises(DevError, match="pip install restate-sdk"), python_service("a:b", anywhere):
        pass


@pytest.mark.parametrize(
    ("target", "reason"), [("no_shop.web:app", "no module 'no_shop.web'"), ("json:app", "app = ")]
)
def test_no_application(target: str, reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a wrong name gets one line. How: a missing package, and a missing attribute."""
    monkeypatch.setattr(sys, "path", [*sys.path])
    with pytest.raises(SystemExit, match=reason):
        serving.load(target)


@pytest.mark.parametrize(
    ("path", "counts"),
    [
        ("shop.py", True),
        ("src/app.ts", True),
        (".env", True),
        ("api/.env.local", True),
        (".env.swp", False),
        (".env/lib/six.py", False),
        ("shop.sqlite", False),
        (".#shop.py", False),
        ("dist/app.js", False),
        ("env/lib/site-packages/six.py", False),
    ],
)
def test_which_saves_count(path: str, counts: bool) -> None:
    """Goal: what a service writes never restarts it. How: a table, below a hidden directory."""
    root = Path("/.projects/build")
    assert is_source(root / path, [root], SOURCE_SUFFIXES) is counts


async def test_moved_directories_count(tmp_path: Path) -> None:
    """Goal: a package that comes or goes restarts the service, and other directories do not."""
    saves = FileWatcher([tmp_path], SOURCE_SUFFIXES)
    for name in ("prices/eu/rates.py", "uploads/a.png", "dist/app.js"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    for change, expected in ((Change.added, "rates.py"), (Change.deleted, "prices")):
        for name in ("prices", "uploads", "dist"):
            saves.note(change, tmp_path / name)
        assert [Path(path).name for path in await saves.next()] == [expected]


@pytest.mark.process
@pytest.mark.parametrize(
    ("target", "file", "imports"),
    [
        ("__main__:app", "__main__.py", "import prices"),
        ("shop", "src/shop.py", "import prices"),
        ("shop.web:app", "src/shop/web.py", "from shop import prices"),
        ("src/shop/__main__.py", "src/shop/__main__.py", "from . import prices"),
        ("services/re.py:app", "services/re.py", "import prices"),
    ],
)
def test_layouts(tmp_path: Path, target: str, file: str, imports: str) -> None:
    """Goal: the usual projects load, with only the standard library. How: a table."""
    path = tmp_path / file
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{imports}\napp = prices.cents\nassert __name__ != '__main__'\n")
    path.with_name("prices.py").write_text("def cents(): return 20")
    if imports.startswith("from"):
        path.with_name("__init__.py").touch()
    loader = f"import runpy; m = runpy.run_path({applications.__file__!r})"
    program = f"{loader}; print(m['load_application'](m['parse_target']({target!r}))())"
    command = (sys.executable, "-I", "-S", "-c", program)
    assert subprocess.check_output(command, cwd=tmp_path, timeout=60) == b"20\n"


@pytest.mark.process
async def test_a_group_ends_with_its_block(tmp_path: Path) -> None:
    """Goal: nothing is left behind. How: a grandchild that ignores SIGTERM."""
    written = tmp_path / "pid"
    script = f"trap '' TERM; sleep 600 & echo $! > {written}.new; mv {written}.new {written}; wait"
    async with process_group(Program(("sh", "-c", script), {}, grace_s=0.1)):
        await until(written.exists)
        grandchild = psutil.Process(int(await asyncio.to_thread(written.read_text)))
    await until(lambda: not is_alive(grandchild))


def test_curl_lines_can_be_pasted() -> None:
    """Goal: a line has a body of the right shape, and a schema stays text. How: split it as a shell
    does.
    """
    schema = {
        "properties": {"who": {"$ref": "#/$defs/Who"}, "note": {"default": "it's $(due)"}},
        "$defs": {"Who": {"anyOf": [{"type": "integer"}, {"type": "null"}]}},
    }
    handlers = [
        {"name": "run", "public": True, "input_description": "", "input_json_schema": schema},
        {"name": "hidden", "public": False},
    ]
    (line,) = curl_lines("http://h", [{"name": "Order", "ty": "Workflow", "handlers": handlers}])
    _, url, *_, body = shlex.split(line)
    assert (url, json.loads(body)) == ("http://h/Order/KEY/run", {"who": 1, "note": "it's $(due)"})


@pytest.mark.parametrize("schema", [True, {}, {"$ref": "#"}, {"$ref": "#/a/b"}, {"enum": []}])
def test_schemas_without_an_example(schema: Any) -> None:
    """Goal: no schema ends the session. How: empty, endless and broken ones."""
    assert example(schema, schema) is None


class Table:
    """Answers each query with the rows that it has then."""

    def __init__(self) -> None:
        self.content: list[dict[str, Any]] = []

    async def rows(self, _: str) -> list[dict[str, Any]]:
        return [*self.content]


async def test_a_late_row_is_printed_once() -> None:
    """Goal: each call gets one line. How: an older row appears after a newer one."""
    table = Table()
    rows = RowDeduplicator(table, "", 0)
    for row in ({"id": "b", "at_ms": 9000}, {"id": "a", "at_ms": 8000}):
        table.content.append(row)
        assert await rows.read() == [row]
    assert await rows.read() == []


def test_a_traceback_is_printed_once() -> None:
    """Goal: one bug, one traceback, without the SDK's frames. How: its message changes."""
    feed = CallFeed(Table(), 0)

    def lines(line: int, message: str) -> list[str]:
        trace = (
            'Traceback:\n  File "/v/site-packages/restate/handler.py", line 1\n    await it\n'
            f'  File "shop.py", line {line}\n{message}'
        )
        event = {"error_code": 500, "error_message": message, "error_stacktrace": trace}
        row = {"id": "inv_1", "target": "A/b", "at_ms": 0, "event_json": json.dumps(event)}
        return list(feed.lines(row))[1:]

    assert lines(7, "one") == ["    Traceback:", '      File "shop.py", line 7', "    one"]
    assert lines(7, "two") == []
    assert len(lines(8, "two")) == 3
