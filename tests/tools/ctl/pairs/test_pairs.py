"""Two commands at once leave what some order of them would leave, or one fails and says why.

For each ordered pair of writers with common data, the first is held before each of its writes, the
second runs whole, and the first goes on. `writers` has the table, and `scenes` the clusters.
"""

from __future__ import annotations

import re
from itertools import product
from pathlib import Path

import pytest
from starlette.routing import compile_path
from typer.main import get_command

import restate_node
from restate_node.node.serving.admin_api import admin_api
from restate_node.testing import run
from restate_node.tools.ctl.app import build_app
from restate_node.tools.ctl.groups import PrefixGroup
from restate_node.types.cluster.access import AccessRole
from tests.tools.ctl.pairs.player import Player
from tests.tools.ctl.pairs.scenes import Services, running
from tests.tools.ctl.pairs.terminal import is_request
from tests.tools.ctl.pairs.writers import (
    PAGE_ACTIONS,
    READING_COMMANDS,
    READING_ROUTES,
    ROUTES,
    SCENES,
    WRITERS,
)

ROOT = Path(__file__).parents[4]
DATA = {line.strip(): writer.data for writer in WRITERS for line in writer.examples}
PAIRS = [(a, b) for a, b in product(DATA, repeat=2) if set(DATA[a]) & set(DATA[b])]
IN_EACH_RUN = {
    ("nodes retire <N2>", "nodes retire <N3>"),
    ("config set --partition-replication 3", "config set --log-replication 3"),
    (
        "nodes set-storage-state --node <N2> --storage-state read-only",
        "config set --log-replication 3",
    ),
    ("schedules update nightly --jitter 5s", "schedules update nightly --cron '0 4 * * *'"),
}
REPEATED_REQUESTS = {
    *("Put", "SetConfiguration", "RetireNode", "RemoveNode", "CallAdminApi", "TrimLog"),
    *("SealAndExtendChain", "SealChain"),
}
"""After a lost answer, a command sends these requests to the next node."""
assert set(PAIRS) >= IN_EACH_RUN


@pytest.fixture(scope="module")
def player():
    """Returns the function that plays scripts on the scene of a command line."""
    players = {}

    def on_scene_of(line):
        kind = SCENES[DATA[line][0]]
        if kind not in players:
            players[kind] = Player(kind)
        return players[kind].play

    yield on_scene_of
    for player in players.values():
        player.close()


def _case(first, second):
    speed = pytest.mark.medium if (first, second) in IN_EACH_RUN else pytest.mark.slow
    return pytest.param(first, second, marks=speed, id=f"{first[:70]} | {second[:70]}")


@pytest.mark.slow_after(1)
@pytest.mark.parametrize(("first", "second"), [_case(*pair) for pair in PAIRS])
def test_two_commands_at_once(first, second, player):
    """Goal: the outcome is that of one order. Otherwise a command has failed with a reason, and has
    changed nothing, or names the commands that undo its change. How: hold it before each write.
    """
    play = player(first)
    orders = [play(first, second), play(second, first)]
    assert orders[0].errors[0] is None, "the example works alone"
    for write in orders[0].writes[
        is_request(first) :
    ]:  # A request reads nothing before it is sent.
        outcome = play(first, second, hold_at=write)
        # Two commands with the same effect may both succeed, although a second run would fail.
        is_explained = outcome in orders or (
            not any(outcome.errors) and play(first).state == play(second).state == outcome.state
        )
        if not is_explained:
            said = f"held at {write}: {outcome}\nbut in order: {orders}"
            assert any(outcome.errors) and "" not in outcome.errors, said
            assert play(*outcome.succeeded).state in (outcome.state, outcome.undone), said


@pytest.mark.medium
@pytest.mark.parametrize("hold_at", [("question", 1), ("CallAdminApi", 1)], ids=lambda at: at[0])
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("kill --status paused", "resume <paused>"),
        ("cancel --where \"status = 'paused'\" --rate 1", "resume <paused>"),
        ("purge --handler order --where 'restarted_as is null'", "restart <done>"),
    ],
)
def test_a_filter_spares_a_call_that_another_command_has_changed(first, second, hold_at, player):
    """Goal: the first command leaves that call alone. How: it is held at its question, or before
    it sends its part.
    """
    play = player("invocations resume <paused>")
    first, second = f"invocations {first}", f"invocations {second}"
    outcome = play(first, second, hold_at=hold_at)
    assert outcome.errors == [None, None]
    assert outcome.state == play(second).state != play(first).state


@pytest.mark.slow
@pytest.mark.parametrize("line", [line for line in DATA if not is_request(line)])
def test_a_command_succeeds_after_a_lost_answer(line, player):
    """Goal: the next node accepts the repeated request. How: drop the answer to each write."""
    play = player(line)
    for write in play(line).writes:
        if write[0] in REPEATED_REQUESTS:
            assert play(line, loses_answer_at=write) == play(line)


# ---------------------------------------------------------------- the table is complete


def _commands(group, path=()):
    for name in group.list_commands(None):
        inner = group._loaded(None, name)
        if isinstance(inner, PrefixGroup):
            yield from _commands(inner, (*path, name))
        else:
            yield " ".join((*path, name))


def test_each_command_has_a_row():
    """Goal: a new command that writes joins the pairs. How: it is in neither list at first."""
    rows = {writer.name for writer in WRITERS if not is_request(writer.name)}
    assert set(_commands(get_command(build_app()))) == rows | READING_COMMANDS
    for writer in WRITERS:
        if not is_request(writer.name):
            assert writer.examples or (ROOT / writer.tested_in).is_file(), writer.name


@pytest.mark.medium
def test_each_writing_route_has_a_row():
    """Goal: a new route that writes joins the pairs. How: compare with the routes of a node."""

    async def routes():
        async with running(Services) as scene:
            return admin_api(scene.node).paths

    writing = {
        f"{one.method} {one.path}"
        for one in run(routes)
        if one.method != "GET" and one.role not in (None, AccessRole.READ)
        if not one.path.startswith(READING_ROUTES)
    }
    assert writing == {writer.name for writer in ROUTES}
    for writer in ROUTES:
        pattern = compile_path(writer.name.split()[1])[0]
        assert all(pattern.match(re.split("[ ?]", line)[1]) for line in writer.examples)


def test_each_file_of_the_web_ui_that_writes_has_a_row():
    """Goal: a new action names its protection. How: search the scripts for writing requests."""
    static = Path(restate_node.__file__).parent / "roles/admin/ui/static"
    reading = r'["`]ui/api/(?!send)|"query"'
    writes = re.compile(rf'request\(\s*"(PUT|PATCH|DELETE|POST)",\s*(?!\s|{reading})')
    found = {
        str(path.relative_to(static))
        for path in static.rglob("*.js")
        if writes.search(path.read_text("utf-8"))
    }
    assert found - {"payloads.js"} == PAGE_ACTIONS.keys()  # Its previews store nothing.
