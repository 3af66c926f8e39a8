"""The shop's orders in virtual time: three days pass in an instant."""

from datetime import timedelta

import orders
import pytest

from restate_node.testing import HandlerFailed

pytestmark = pytest.mark.restate(app=orders.app)

LAMP = orders.Order(item="lamp", count=1, cents=4_000, card="good")
SOFAS = orders.Order(item="sofa", count=2, cents=90_000, card="good")


async def test_a_small_order_is_paid_at_once(restate, capsys):
    await restate.call("Order/1/run", LAMP)
    assert await restate.call("Order/1/status") == "paid"
    assert await restate.state("Stock", "lamp") == {"left": 9}
    assert capsys.readouterr().out.count("charged 4000 cents") == 1


@pytest.mark.restate(app=orders.app, nodes=3)
async def test_a_large_order_waits_through_a_crash(restate):
    order = await restate.send("Order/1/run", SOFAS)
    await restate.time.advance(timedelta(days=2))
    restate.kill(restate.leader("1"))
    assert await restate.call("Order/1/status") == "waits for approval"
    await restate.call("Order/1/decide", True)
    await order.attach()
    assert await restate.state("Stock", "sofa") == {"left": 8}


@pytest.mark.parametrize(
    ("order", "decision", "reason"),
    [
        (SOFAS, False, "rejected"),
        (SOFAS, None, "not approved in time"),
        (SOFAS.model_copy(update={"card": "expired"}), True, "the card has expired"),
    ],
)
async def test_a_failed_order_puts_its_goods_back(restate, order, decision, reason):
    sent = await restate.send("Order/1/run", order)
    if decision is not None:
        await restate.call("Order/1/decide", decision)
    with pytest.raises(HandlerFailed, match=reason):
        await sent.attach()
    assert await restate.call("Order/1/status") == f"failed: {reason}"
    assert await restate.state("Stock", "sofa") == {"left": 10}


async def test_nothing_is_sold_twice(restate):
    await restate.call("Order/1/run", LAMP.model_copy(update={"count": 10}))
    with pytest.raises(HandlerFailed, match="only 0 left"):
        await restate.call("Order/2/run", LAMP)
    assert await restate.state("Stock", "lamp") == {"left": 0}
