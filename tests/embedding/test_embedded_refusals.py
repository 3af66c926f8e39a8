"""Bad input and unusual directories: each gets one clear error, or works."""

from __future__ import annotations

import asyncio
import fcntl
import json
import socket
from datetime import UTC, timedelta, timezone
from functools import partial
from pathlib import Path
from typing import Any
from urllib.request import urlopen
from zoneinfo import ZoneInfo

import pytest
import restate

import restate_node
from restate_node.client.connection import local_dialer
from restate_node.embedding import EmbeddingError
from tests.embedding import tally_app as handlers
from tests.embedding.embedded_nodes import end_node, output_of, restatectl
from tests.embedding.tally_app import new_app
from tests.ports import free_ports


async def refusal(directory: Path, app: object = None, **arguments: Any) -> str:
    with pytest.raises(EmbeddingError) as caught:
        async with restate_node.embedded(app or new_app(), directory, **arguments):
            pass
    assert "\n" not in str(caught.value)
    return str(caught.value)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ({"app": handlers}, "is a module, not an application"),
        ({"app": handlers.echo}, "is not an application"),
        ({"page": True}, "page=True is not a port"),
        ({"ingress": 70000}, "ingress=70000 is not a port"),
        ({"version": ""}, "'' is not a version"),
        ({"version": 7}, "7 is not a version"),
        ({"concurrency": 0}, "concurrency=0 is not a number of attempts"),
        ({"stop_timeout_s": "5s"}, "stop_timeout_s='5s' is not a time"),
        ({"config": {"a": object()}}, "config has a value that TOML lacks"),
    ],
)
async def test_bad_arguments(directory: Path, arguments: dict[str, Any], expected: str) -> None:
    """Goal: mistakes are found before anything is created. How: a table."""
    assert expected in await refusal(directory, **arguments)
    assert not directory.exists()  # noqa: ASYNC240


async def test_unusable_directories(tmp_path: Path) -> None:
    """Goal: no node starts there. How: a directory that all may write to, and a file."""
    (tmp_path / "open").mkdir()
    (tmp_path / "open").chmod(0o777)
    assert "other users can write to" in await refusal(tmp_path / "open")
    (tmp_path / "file").touch()
    assert "cannot start a node in" in await refusal(tmp_path / "file")


@pytest.mark.process
@pytest.mark.slow
async def test_the_node_says_why_it_cannot_start(directory: Path) -> None:
    """Goal: its errors arrive in the application. How: one mistake after the other."""
    assert "shutdown-timeout = 'x'" in await refusal(directory, config={"shutdown-timeout": "x"})
    assert "cannot be read" in await refusal(directory, config=directory / "none.toml")
    with socket.create_server(("127.0.0.1", port := free_ports(1)[0])):
        assert "or change page=" in await refusal(directory, page=port)
    with (directory / "embedded" / ".lock").open("w") as held_by_an_ordinary_node:
        fcntl.flock(held_by_an_ordinary_node, fcntl.LOCK_EX)
        assert "another process uses" in await refusal(directory)
    (directory / "host").mkdir()
    (directory / "host" / ".cluster-marker").touch()
    assert "the ordinary node 'host'" in await refusal(directory)
    code, printed = await output_of("-m", "restate_node", "--base-dir", directory)
    assert code == 1 and "open it with --node-name embedded" in printed


@pytest.mark.slow
@pytest.mark.process
async def test_a_node_in_use_refuses_strangers(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: one application and one release at a time. How: both try to join."""
    other = restate.Service("Other")
    other.handler()(handlers.say.__wrapped__)
    async with restate_node.embedded(new_app(), directory) as node:
        assert "another application (Approval, " in await refusal(directory, restate.app([other]))
        monkeypatch.setattr(local_dialer, "__version__", "0.0.1")
        assert "this one has 0.0.1: stop them first" in await refusal(directory)
        assert await node.client.service_call(handlers.say, "still") == "still"


@pytest.mark.process
@pytest.mark.slow
async def test_a_lingering_node_gives_way(tmp_path: Path) -> None:
    """Goal: new options apply at a restart, also if the path is too long for a socket, and commands
    reach that node. How: open it again with a page and an ingress, and ask all three.
    """
    directory, (page, ingress) = tmp_path / ("long name " * 12), free_ports(2)
    try:
        async with restate_node.embedded(new_app(), directory) as node:
            await node.client.object_call(handlers.add, "k", "first")
            first_pid = node.pid
        async with restate_node.embedded(new_app(), directory, page=page, ingress=ingress) as node:
            assert node.pid != first_pid
            assert await fetched(ingress, "/Tally/k/items") == ["first"]
            assert (await fetched(page, "/services/Tally"))["revision"] == 1
            assert "Tally/k/add" in await restatectl("--data-dir", directory, "invocations", "list")
    finally:
        await end_node(directory)


async def fetched(port: int, path: str) -> Any:
    def fetch() -> Any:
        with urlopen(f"http://127.0.0.1:{port}{path}", timeout=60) as response:
            return json.load(response)

    return await asyncio.to_thread(fetch)


@pytest.mark.slow
@pytest.mark.process
async def test_values_that_json_lacks(directory: Path) -> None:
    """Goal: a zone may be an object, and other such values get one clear error. How: tables."""
    async with restate_node.embedded(new_app(), directory) as node:
        schedule = partial(node.schedule, "s", handlers.add, cron="0 3 * * *", key="k", arg="x")
        for zone, name in [(ZoneInfo("Europe/Berlin"), "Europe/Berlin"), (UTC, "UTC")]:
            await schedule(time_zone=zone)
            assert (await node.admin("GET", "/schedules/s"))["time_zone"] == name
        wrong: list[tuple[Any, str]] = [
            (partial(schedule, time_zone=timezone(timedelta(hours=1), "CET")), "is an offset"),
            (partial(schedule, key=7), "key=7 is not text"),
            (partial(schedule, cron={3}), "cannot be sent as JSON"),
            (partial(node.admin, "POST", "/query", {"query": b""}), "cannot be sent as JSON"),
            (partial(node.request, "POST", "/Echo/say", {1}), "cannot be sent as JSON"),
        ]
        for call, expected in wrong:
            with pytest.raises(EmbeddingError, match=expected):
                await call()
