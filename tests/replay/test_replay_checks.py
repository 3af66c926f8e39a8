"""Checks, moves and replays of the Python SDK's journals, in virtual time."""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode
from collections.abc import Callable, Coroutine
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest
from msgspec.structs import replace

from restate_node.node.admin_services.replays import fits, pause_misfits, replay_checks
from restate_node.node.node import Node
from restate_node.roles.admin.discovery import DeploymentAddress
from restate_node.roles.admin.replay import checks as pages
from restate_node.roles.admin.replay import invocation_reader, replayer
from restate_node.roles.admin.replay.checks import ReplayCheckError
from restate_node.roles.admin.replay.deployment_usage import deployment_uses
from restate_node.runtime.services import EndpointAddress, RequestHead
from restate_node.testing import Cluster, DoesNotFit, Invocation, NotPossible
from restate_node.types.execution.replay_models import (
    CheckDeployment,
    CheckPage,
    DeploymentUsage,
    MoveInvocations,
)
from restate_node.types.execution.replays import CHECK_HEADER, Compatibility, MismatchCause
from tests.replay.orders import INACTIVITY_S, KINDS, Shop

Result = TypeVar("Result")


async def passing(seconds: float) -> None:
    """Let time pass without a jump, so that the timeouts of nodes expire."""
    for _ in range(int(seconds * 20)):
        await asyncio.sleep(0.05)


async def on_node(restate: Cluster, ask: Callable[[Node], Coroutine[Any, Any, Result]]) -> Result:
    return await restate._ask(ask)  # pyright: ignore[reportPrivateUsage]


async def check(restate: Cluster, application: Any, **options: Any) -> CheckPage:
    """Tests can serve an application only by registering it. That moves no invocation."""
    address = DeploymentAddress((await restate.register(application)).uri, False, {})
    wanted = CheckDeployment(**options)
    return await on_node(restate, lambda node: replay_checks(node).check_all(address, wanted))


async def move(restate: Cluster, old: str, **options: Any) -> CheckPage:
    wanted = MoveInvocations(**options)
    return await on_node(restate, lambda node: replay_checks(node).move_all(old, wanted))


async def answers(restate: Cluster, deployment: str) -> dict[str, Compatibility]:
    return await on_node(restate, lambda node: fits(node, deployment))


async def uses(restate: Cluster) -> list[DeploymentUsage]:
    return (await on_node(restate, lambda node: deployment_uses(replay_checks(node)))).deployments


async def export(restate: Cluster, invocation: Invocation) -> bytes:
    return await on_node(restate, lambda node: replay_checks(node).export(invocation.id))


async def orders(restate: Cluster, *kinds: str) -> dict[str, Invocation]:
    await restate.register(Shop().app)
    made = {kind: await restate.send(f"Order/{kind}/run", kind) for kind in kinds}
    await asyncio.sleep(5)
    return made


async def status_of(made: dict[str, Invocation]) -> dict[str, tuple[str, str]]:
    found = {kind: await one.status() for kind, one in made.items()}
    return {kind: (one.status, one.columns["pinned_deployment_id"]) for kind, one in found.items()}


CHANGES = {
    "": None,
    "step added at the end": None,
    "other result": None,
    "step added first": "entry 1 is Run 'reserve', but the code issues Run 'screen'",
    "step renamed": "entry 1 is Run 'reserve', but the code issues Run 'hold'",
    "step added before the last": "entry 4 is Run 'charge', but the code issues Run 'screen'",
    "ends early": "entry 4 is Run 'charge', but the code ends there",
    "reads a new field": "the code raises an error",
    "waits earlier": "the code waits for something that the journal does not have",
}


async def test_the_trial(restate: Cluster) -> None:
    """Goal: a change that breaks the three orders names all three, other code names none, and no
    step runs. How: each version of the code against the same orders.
    """
    made = await orders(restate, *KINDS)
    before = [await one.journal() for one in made.values()]
    for change, expected in CHANGES.items():
        shop = Shop(change)
        found = await check(restate, shop.app)
        named = [(str(group.misfit), sorted(group.ids)) for group in found.misfits]
        assert named == ([(expected, sorted(one.id for one in made.values()))] if expected else [])
        assert (found.fit, shop.steps) == (0 if expected else 3, []), change
        assert {headers[CHECK_HEADER] for headers in shop.headers} == {"true"}
    assert [await one.journal() for one in made.values()] == before


async def test_all_kinds_of_journals_fit_their_own_code(restate: Cluster) -> None:
    """Goal: no false alarm. How: large values, more entries than one read returns, a sleep, and
    a handler that raises after its last command.
    """
    await orders(restate, "large", "long", "sleeps", "has a bug")
    found = await check(restate, Shop().app)
    assert (found.fit, found.misfits) == (4, [])
    (group,) = (await check(restate, Shop("reads a new field").app)).misfits
    assert (group.count, group.misfit.detail) == (4, "KeyError('warehouse')")


async def test_completed_invocations_are_apart(restate: Cluster) -> None:
    """Goal: they are checked only on request, the newest first, and also by their results."""
    await orders(restate, "waits")
    ended = []
    for number in range(3):
        ended.append(await restate.send(f"Order/{number}/run", "ends"))
        await asyncio.sleep(1)
    assert (await check(restate, Shop().app, completed=9)).completed_fit == 3
    assert (await check(restate, Shop("other result").app)).misfits == []
    found = await check(restate, Shop("other result").app, completed=2)
    (group,) = found.misfits
    assert (found.fit, group.subject, set(group.ids)) == (1, "completed", {e.id for e in ended[1:]})
    assert group.misfit.now == "the code ends with another result"


async def test_handlers_that_are_gone(restate: Cluster) -> None:
    """Goal: delayed calls and schedules need their handlers, unless the request skips them."""
    await orders(restate)
    (old,) = await uses(restate)
    delayed = await restate.send("Mail/remind", delay=timedelta(days=1))
    await restate.schedules.create("daily", "Mail/remind", every=timedelta(days=1))
    assert await uses(restate) == [replace(old, waiting=1, schedules=1)]
    found = await check(restate, Shop("handler renamed").app)
    assert {(g.subject, *g.ids, g.misfit.cause) for g in found.misfits} == {
        ("delayed", delayed.id, MismatchCause.GONE),
        ("schedule", "daily", MismatchCause.GONE),
    }
    found = await check(restate, Shop("handler renamed").app, skip=("Mail",))
    assert (found.misfits, [one.handler for one in found.skipped]) == ([], ["Mail/remind"])


@pytest.mark.parametrize(("sdk", "steps"), [(replayer.PYTHON_SDK, []), ("another", ["mail"])])
async def test_explicit_recovery_is_skipped(
    restate: Cluster, monkeypatch: pytest.MonkeyPatch, sdk: str, steps: list[str]
) -> None:
    """Goal: such a handler is named. The Python SDK runs none of its steps, others at most one."""
    monkeypatch.setattr(replayer, "PYTHON_SDK", sdk)
    await orders(restate)
    for _ in range(20):
        await restate.send("Mail/again")
    await asyncio.sleep(5)
    shop = Shop()
    found = await check(restate, shop.app)
    assert [(one.handler, one.count) for one in found.skipped] == [("Mail/again", 20)]
    assert (found.fit, found.misfits) == (0, [])
    assert shop.steps in ([], steps)


def broken(status: int | None, content_type: bytes, body: bytes) -> Any:
    """The shop's manifest, with other answers to invocations. None never answers."""
    shop = Shop()

    async def application(scope: Any, receive: Any, send: Any) -> None:
        if "/invoke/" not in scope["path"]:
            await shop.app(scope, receive, send)
            return
        if status is None:
            await asyncio.Event().wait()
        headers = [(b"content-type", content_type)]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    return application


V7 = b"application/vnd.restate.invocation.v7"


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize(
    ("answer", "detail"),
    [
        ((None, b"", b""), "silent for 10 s"),
        ((200, b"text/html", b"<h1>Hello"), "<h1>Hello"),
        ((503, b"text/plain", b"later"), "answered 503"),
        ((200, V7, b"\x00\x99" + bytes(6)), "protocol violation"),
        ((200, V7, b"\x00\x02\x00"), "without an answer"),
    ],
    ids=["hangs", "html", "busy", "noise", "cut"],
)
async def test_nonsense_is_no_pass(restate: Cluster, answer: Any, detail: str) -> None:
    """Goal: each invocation is named, within two timeouts. How: services that are no SDK."""
    await orders(restate)
    for number in range(30):
        await restate.send(f"Order/{number}/run", "waits")
    await asyncio.sleep(5)
    checking = asyncio.create_task(check(restate, broken(*answer)))
    await passing(2.5 * replayer.TIMEOUT_S)
    found = checking.result()
    (group,) = found.misfits
    assert (found.fit, group.count, group.misfit.cause) == (0, 30, MismatchCause.UNANSWERED)
    assert detail in group.misfit.detail


@pytest.mark.medium
@pytest.mark.restate(nodes=3)
async def test_pages_survive_a_leader(restate: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: each invocation is counted once. How: small pages, and a node dies after one."""
    monkeypatch.setattr(invocation_reader, "ROWS_MAX", 3)
    monkeypatch.setattr(pages, "PAGE_INVOCATIONS_MAX", 3)
    await orders(restate, *map(str, range(20)))
    address = DeploymentAddress((await restate.register(Shop("ends early").app)).uri, False, {})
    ids: list[str] = []
    wanted = CheckDeployment()
    while True:
        page = await on_node(restate, lambda n, w=wanted: replay_checks(n).check(address, w))
        ids += [one for group in page.misfits for one in group.ids]
        if wanted.after is None:
            restate.kill(restate.leader("0"))
        if page.next is None:
            break
        wanted = CheckDeployment(after=page.next)
    assert sorted(ids) == sorted(one.id for one in await restate.invocations())


async def test_a_move_takes_what_fits(restate: Cluster) -> None:
    """Goal: a move wakes nothing, interrupts no step, and the new code continues."""
    made = await orders(restate, "waits", "paused", "runs")
    await passing(INACTIVITY_S)
    await made["paused"].pause()
    made["idle"] = await restate.send("Order/idle/run", "waits")
    await asyncio.sleep(5)
    (old,) = await uses(restate)
    with pytest.raises(ReplayCheckError, match="register the new code first"):
        await move(restate, old.id)
    before = await status_of(made)
    assert before["waits"] == ("suspended", old.id)
    await restate.register(Shop("step renamed").app)
    assert (await move(restate, old.id)).fit == 0
    assert await status_of(made) == before

    shop = Shop("step added at the end")
    await restate.register(shop.app)
    moved = await move(restate, old.id)
    left = [(group.ids, group.misfit.cause) for group in moved.misfits]
    assert (moved.fit, left) == (3, [([made["runs"].id], MismatchCause.BUSY)])
    first, second, new = await uses(restate)
    assert [(one.pinned, one.removable) for one in (first, second, new)] == [
        (1, False),
        (0, True),
        (3, False),
    ]
    assert await status_of(made) == {
        "waits": ("suspended", new.id),
        "paused": ("paused", new.id),
        "runs": ("running", old.id),
        "idle": ("running", new.id),
    }
    assert (await move(restate, old.id)).fit == 0
    for kind in ("waits", "idle"):
        await restate.call(f"Order/{kind}/approve")
        assert await made[kind].attach() == "done"
    assert shop.steps == ["audit", "audit"]


async def test_misfits_pause_until_they_fit_again(restate: Cluster) -> None:
    """Goal: code changes at its address. How: break three orders, and undo the change."""
    shop = Shop()
    await restate.register(shop.app)
    made = {kind: await restate.send(f"Order/{kind}/run", kind) for kind in ("a", "b", "held")}
    await passing(INACTIVITY_S + 1)
    await made["held"].pause()
    (known,) = await uses(restate)
    (line,) = await on_node(restate, lambda node: pause_misfits(node, known.id))
    assert line.startswith("not proven to fit, and not paused: 1 invocation.")

    shop.change = "step added first"
    (line,) = await on_node(restate, lambda node: pause_misfits(node, known.id))
    assert line.startswith(f"Order/run: paused 3 open invocations: {CHANGES[shop.change]}.")
    assert set(line.split("restatectl invocations kill ")[1].split()) == {
        one.id for one in made.values()
    }
    assert {status for status, _ in (await status_of(made)).values()} == {"paused"}

    shop.change = ""
    lines = await on_node(restate, lambda node: pause_misfits(node, known.id))
    assert lines[-1] == "resumed 2 invocations that the code fits again"
    assert [status == "paused" for status, _ in (await status_of(made)).values()] == [0, 0, 1]


async def test_misfits_pause_during_an_attempt(restate: Cluster) -> None:
    """Goal: a caller can reach the code by a transport of its own, and the pause waits for no
    attempt. How: a transport that leads to other code, and an order inside a step.
    """
    made = await orders(restate, "runs")
    (known,) = await uses(restate)
    changed = (await restate.register(Shop("step renamed").app)).uri

    async def ask(node: Node) -> list[str]:
        usual: Any = node.ports.services

        def open_changed(address: EndpointAddress, head: RequestHead) -> Any:
            return usual.open(replace(address, uri=changed), head)

        transport: Any = SimpleNamespace(open=open_changed)
        return await pause_misfits(node, known.id, transport)

    (line,) = await on_node(restate, ask)
    assert line.startswith("Order/run: paused 1 open invocation")
    assert await status_of(made) == {"runs": ("paused", known.id)}


async def test_an_export_is_a_regression_test(restate: Cluster, tmp_path: Path) -> None:
    """Goal: a file has all that a replay needs, and no credentials."""
    made = await orders(restate, "ends", "large", "fails")
    secret = await restate.send("Order/s/run", "waits", headers={"Authorization": "Bearer 123"})
    await asyncio.sleep(5)
    lines = [await export(restate, one) for one in (*made.values(), secret)]
    assert b"Bearer" not in b64decode(json.loads(lines[-1])["entries"][0]["message"])
    path = tmp_path / "orders.journal"
    path.write_bytes(b"".join(lines))
    shop = Shop()
    await restate.register(shop.app)
    await restate.replay(path)
    shop.change = "step renamed"
    with pytest.raises(DoesNotFit, match=r"Order/ends/run inv_.*issues Run 'hold'") as raised:
        await restate.replay(path)
    assert (len(raised.value.__notes__), shop.steps) == (3, [])
    path.write_bytes(lines[0][:-20])
    with pytest.raises(NotPossible, match="line 1 is no journal"):
        await restate.replay(path)
    with pytest.raises(NotPossible, match="cannot read"):
        await restate.replay(tmp_path / "absent")


async def test_a_journal_that_is_too_large(
    restate: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: it is named, and not read. How: a lower limit."""
    monkeypatch.setattr(invocation_reader, "JOURNAL_BYTES_MAX", 2 << 20)
    made = await orders(restate, "large")
    (group,) = (await check(restate, Shop().app)).misfits
    assert group.misfit.cause is MismatchCause.TOO_LARGE
    with pytest.raises(ReplayCheckError, match="larger than 2 MiB"):
        await export(restate, made["large"])
