"""What a check proves beyond the recorded commands, and what it leaves unproven. Virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import restate as sdk
from pydantic import BaseModel

from restate_node.node.admin_services.replays import fits, pause_misfits, replay_checks
from restate_node.roles.admin.replay.checks import ReplayCheckError
from restate_node.testing import Cluster, DoesNotFit, Invocation
from restate_node.types.execution.replay_models import CheckPage, MoveInvocations
from restate_node.types.execution.replays import Compatibility
from tests.replay.test_replay_checks import answers, check, export, move, on_node, passing, uses

Code = Callable[[Any], Awaitable[object]]
HOUR = timedelta(hours=1)
steps: list[str] = []


def app(code: Code) -> Any:
    policy = sdk.InvocationRetryPolicy(initial_interval=HOUR, max_interval=HOUR)
    order = sdk.Service("Order", invocation_retry_policy=policy, inactivity_timeout=HOUR / 7200)

    @order.handler()
    async def run(ctx: sdk.Context) -> None:  # pyright: ignore
        await code(ctx)

    return sdk.app([order])


async def work(name: str) -> None:
    steps.append(name)
    if name == "flight":
        raise RuntimeError("the airline is down")


def step(ctx: Any, name: str) -> Any:
    return ctx.run_typed(name, work, name=name)


async def approval(ctx: Any) -> None:
    _, approved = ctx.awakeable()
    await step(ctx, "mail")
    await approved


async def with_withdrawal(ctx: Any) -> None:
    (_, withdrawn), (_, approved) = ctx.awakeable(), ctx.awakeable()
    await step(ctx, "mail")
    await sdk.select(approved=approved, withdrawn=withdrawn)


async def shifted(ctx: Any) -> None:
    ctx.awakeable()
    await approval(ctx)


async def refuses(ctx: Any) -> None:
    await step(ctx, "mail")
    raise sdk.TerminalError("a quote needs a currency")


async def audits_first(ctx: Any) -> None:
    await step(ctx, "mail")
    await step(ctx, "audit")


async def audits_meanwhile(ctx: Any) -> None:
    async def audit() -> None:
        await step(ctx, "audit")

    async def wait(future: Any) -> None:
        await future

    _, approved = ctx.awakeable()
    await step(ctx, "mail")
    await asyncio.gather(wait(approved), audit())


def trip(second: str) -> Code:
    return lambda ctx: sdk.gather(step(ctx, "flight"), step(ctx, second))


async def trip_in_turn(ctx: Any) -> None:
    await step(ctx, "flight")
    await step(ctx, "hotel")


async def begun(restate: Cluster, application: Any, **options: Any) -> tuple[str, Invocation]:
    await restate.register(application)
    invocation = await restate.send("Order/run", **options)
    await passing(1)
    steps.clear()
    return (await uses(restate))[0].id, invocation


def reasons(found: CheckPage) -> list[tuple[Compatibility, str]]:
    return [(Compatibility.of(group.misfit), str(group.misfit)) for group in found.misfits]


OTHER_WAIT = (
    Compatibility.DOES_NOT_FIT,
    "the code waits for something else than the invocation does",
)
CHANGES: dict[str, tuple[Code, Code, tuple[Compatibility, str] | None]] = {
    "same wait": (approval, approval, None),
    "one more awakeable": (approval, with_withdrawal, OTHER_WAIT),
    "another awakeable": (approval, shifted, OTHER_WAIT),
    "ends": (
        approval,
        refuses,
        (Compatibility.DOES_NOT_FIT, "the code ends where the invocation waits"),
    ),
    "goes on": (
        approval,
        audits_first,
        (Compatibility.NOT_PROVEN, "the code goes on, and the old may wait there"),
    ),
    "same open step": (trip("hotel"), trip("hotel"), None),
    "renamed after an open step": (
        trip("hotel"),
        trip("room"),
        (Compatibility.DOES_NOT_FIT, "entry 2 is Run 'hotel', but the code issues Run 'room'"),
    ),
    "awaits the open step": (
        trip("hotel"),
        trip_in_turn,
        (Compatibility.DOES_NOT_FIT, "the code waits for something that the journal does not have"),
    ),
}


@pytest.mark.medium
@pytest.mark.parametrize("name", CHANGES)
async def test_a_move_takes_only_what_is_proven(restate: Cluster, name: str) -> None:
    """Goal: each change gets its answer, and no step runs. How: a table."""
    before, after, expected = CHANGES[name]
    old, _ = await begun(restate, app(before))
    assert reasons(await check(restate, app(after))) == ([expected] if expected else [])
    assert (await move(restate, old)).fit == (expected is None)
    assert steps == []
    is_unproven = expected is not None and expected[0] is Compatibility.NOT_PROVEN
    assert (await move(restate, old, accept_unproven=True)).fit == is_unproven


async def test_a_second_task_runs_no_step(restate: Cluster) -> None:
    """Goal: the replay without a fence is safe. How: one task waits, and another has a step."""
    await begun(restate, app(approval))
    await check(restate, app(audits_meanwhile))
    await passing(1)
    assert steps == []


async def test_the_log_of_unchanged_code(
    restate: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: a waiting invocation costs one record, and no `except` block. How: count them."""

    async def careful(ctx: Any) -> None:
        try:
            await approval(ctx)
        except Exception:
            steps.append("except")

    await begun(restate, app(careful))
    assert (await check(restate, app(careful))).fit == 1
    assert len([one for one in caplog.records if one.exc_info]) <= 1
    assert ("decode" in caplog.text, steps) == (False, [])


@pytest.mark.parametrize("change", [with_withdrawal, refuses])
async def test_a_pause_outlasts_the_same_code(restate: Cluster, change: Code) -> None:
    """Goal: a paused invocation no longer says what it waits for, and yet the next check does not
    resume it into the code that breaks it. How: code that changes at its address.
    """
    versions: list[Code] = [approval]
    old, order = await begun(restate, app(lambda ctx: versions[-1](ctx)))
    assert await answers(restate, old) == {order.id: Compatibility.FITS}
    versions.append(change)
    assert await answers(restate, old) == {order.id: Compatibility.DOES_NOT_FIT}
    for expected in ("Order/run: paused 1 open invocation", "still paused: 1 invocation"):
        (line,) = await on_node(restate, lambda node: pause_misfits(node, old))
        assert line.startswith(expected)
        assert (await order.status()).status == "paused"


class Refund(BaseModel):
    order: str


class RefundWithCurrency(Refund):
    currency: str


def payment(model: object) -> Any:
    async def refund(_: sdk.Context, wanted: Any) -> None:
        steps.append(f"refunded {wanted}")

    refund.__annotations__ = {"wanted": model, "return": None}
    service = sdk.Service("Payment")
    service.handler()(refund)
    return sdk.app([service])


async def test_the_input_of_a_delayed_call(restate: Cluster) -> None:
    """Goal: the schema decides, and a handler without steps does not run before its time."""
    steps.clear()
    await restate.register(payment(Refund))
    await restate.send("Payment/refund", {"order": "o-1"}, delay=HOUR)
    for model, expected in (
        (Refund, []),
        (
            RefundWithCurrency,
            [(Compatibility.NOT_PROVEN, "the stored input lacks the field 'currency'")],
        ),
        (
            object,
            [(Compatibility.NOT_PROVEN, "the handler declares no schema for the stored input")],
        ),
    ):
        found = await check(restate, payment(model))
        assert (reasons(found), found.fit) == (expected, not expected)
    assert steps == []


async def test_unchanged_code_without_a_schema_fits(restate: Cluster) -> None:
    """Goal: a delayed call fails no release gate. How: check the code that took it."""
    await restate.register(payment(object))
    await restate.time.advance(HOUR)
    sent = await restate.send("Payment/refund", {"order": "o-1"}, delay=HOUR)
    [deployment] = await on_node(restate, deployments)
    assert await on_node(restate, lambda node: fits(node, deployment)) == {
        sent.id: Compatibility.FITS
    }


async def deployments(node: Any) -> list[str]:
    return list(node.cache.schema.value.deployments)


async def test_a_lost_answer_keeps_the_count(restate: Cluster) -> None:
    """Goal: a repeated page counts what its first run has moved. How: ask twice."""
    old, _ = await begun(restate, app(approval))
    await restate.register(app(approval))
    wanted, moved = MoveInvocations(), 0
    while True:
        await on_node(restate, lambda node, w=wanted: replay_checks(node).move(old, w))
        page = await on_node(restate, lambda node, w=wanted: replay_checks(node).move(old, w))
        moved += page.fit
        if page.next is None:
            break
        wanted = MoveInvocations(after=page.next)
    assert (moved, (await uses(restate))[0].pinned) == (1, 0)


async def test_an_unknown_name_is_refused(restate: Cluster) -> None:
    """Goal: a mistyped `skip` changes nothing. How: a check and a move."""
    old, _ = await begun(restate, app(approval))
    with pytest.raises(ReplayCheckError, match="cannot skip 'Order/rum'"):
        await check(restate, app(approval), skip=("Order/rum",))
    with pytest.raises(ReplayCheckError, match="cannot skip 'order'"):
        await move(restate, old, skip=("order",))
    assert (await uses(restate))[0].pinned == 1


async def test_an_export_keeps_the_wait(restate: Cluster, tmp_path: Path) -> None:
    """Goal: a test finds a changed wait, too."""
    _, order = await begun(restate, app(approval))
    (path := tmp_path / "order.journal").write_bytes(await export(restate, order))
    await restate.replay(path)
    await restate.register(app(with_withdrawal))
    with pytest.raises(DoesNotFit, match="waits for something else"):
        await restate.replay(path)


async def sends_a_token(ctx: Any) -> None:
    ctx.generic_send("Order", "run", b"", send_delay=HOUR, headers={"authorization": "Bearer 1"})
    await approval(ctx)


async def reads_its_cookie(ctx: Any) -> None:
    _, _ = ctx.request().headers["cookie"].split("=")
    await approval(ctx)


@pytest.mark.parametrize("code", [sends_a_token, reads_its_cookie])
async def test_a_hidden_header_is_no_misfit(restate: Cluster, tmp_path: Path, code: Code) -> None:
    """Goal: unchanged code passes with a warning, and other code fails. How: both places."""
    _, order = await begun(restate, app(code), headers={"cookie": "a=b"})
    (path := tmp_path / "order.journal").write_bytes(await export(restate, order))
    with pytest.warns(UserWarning, match="the export hides a header"):
        await restate.replay(path)
    await restate.register(app(trip_in_turn))
    with pytest.raises(DoesNotFit):
        await restate.replay(path)
