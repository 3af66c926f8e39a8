"""An order reserves its goods, waits for an approval if it is large, and charges the card.

If it fails after the reservation, it puts the goods back.
"""

from datetime import timedelta

import restate
from pydantic import BaseModel, PositiveInt

IN_STOCK = 10
APPROVAL_ABOVE_CENTS = 10_000
APPROVAL_WITHIN = timedelta(days=3)


class Order(BaseModel):
    item: str
    count: PositiveInt
    cents: PositiveInt
    card: str


stock = restate.VirtualObject("Stock")


@stock.handler()
async def take(ctx: restate.ObjectContext, count: int) -> None:
    """The calls for one item run one after the other, so this needs no lock."""
    left = await ctx.get("left")
    left = IN_STOCK if left is None else left
    if count > left:
        raise restate.TerminalError(f"only {left} left", 409)
    ctx.set("left", left - count)


@stock.handler()
async def put_back(ctx: restate.ObjectContext, count: int) -> None:
    ctx.set("left", await ctx.get("left") + count)


async def charge(order: Order, payment_id: str) -> None:
    """Call your payment provider here. Any error but a TerminalError is retried.

    A crash can repeat a step until its result is stored, so give the provider the payment's id.
    """
    if order.card == "expired":
        raise restate.TerminalError("the card has expired", 402)
    print(f"payment {payment_id}: charged {order.cents} cents", flush=True)


orders = restate.Workflow("Order")


@orders.main()
async def run(ctx: restate.WorkflowContext, order: Order) -> None:
    is_reserved = False
    try:
        await ctx.object_call(take, order.item, order.count)
        is_reserved = True
        if order.cents > APPROVAL_ABOVE_CENTS:
            await wait_for_approval(ctx)
        await ctx.run_typed("charge", charge, order=order, payment_id=str(ctx.uuid()))
    except restate.TerminalError as error:  # A cancellation arrives here, too.
        if is_reserved:
            await ctx.object_call(put_back, order.item, order.count)
        ctx.set("status", f"failed: {error.message}")
        raise
    ctx.set("status", "paid")


async def wait_for_approval(ctx: restate.WorkflowContext) -> None:
    ctx.set("status", "waits for approval")
    answer, late = ctx.promise("approval").value(), ctx.sleep(APPROVAL_WITHIN)
    match await restate.select(answer=answer, late=late):
        case ["answer", False]:
            raise restate.TerminalError("rejected", 403)
        case ["late", _]:
            raise restate.TerminalError("not approved in time", 408)


@orders.handler()
async def decide(ctx: restate.WorkflowSharedContext, is_approved: bool) -> None:
    await ctx.promise("approval").resolve(is_approved)


@orders.handler()
async def status(ctx: restate.WorkflowSharedContext) -> str:
    return await ctx.get("status") or "unknown"


app = restate.app([orders, stock])
