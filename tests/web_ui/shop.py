"""A small shop for the page to show, and the nodes that it runs on."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import quote
from urllib.request import Request, urlopen

import restate
from pydantic import BaseModel, Field
from restate.exceptions import RetryableError

from tests.process.node_processes import NodeProcess, clean_environment, end, eventually, http
from tests.process.sdk_services import serve_here

WITHIN_S = 60.0
JSON = {"content-type": "application/json", "accept": "application/json"}
PEAR = {"name": "pear", "amount": 2}

faults: dict[str, str] = {}
"""The error with which the payment of a customer fails. A test fixes it by removing the entry."""

_pauses_ms: dict[tuple[str, str], list[int]] = {}
"""By invocation and step: those that its next attempts ask for."""

HIDDEN = "dev.restate.tooling.journal.hidden"

greeter = restate.Service("Greeter")
cart = restate.VirtualObject("Cart")
payment = restate.Service(
    "Payment",
    invocation_retry_policy=restate.InvocationRetryPolicy(
        initial_interval=timedelta(minutes=5),
        max_interval=timedelta(minutes=5),
        max_attempts=2,
        on_max_attempts="pause",
    ),
)


class Item(BaseModel):
    name: str
    amount: int = Field(ge=1)


@greeter.handler()
async def greet(ctx: restate.Context, name: str) -> str:
    return f"Hello {name}"


@greeter.handler(inactivity_timeout=timedelta(hours=1))
async def linger(ctx: restate.Context) -> None:
    await ctx.sleep(timedelta(minutes=30))


@greeter.handler()
async def tip(ctx: restate.Context, customer: str) -> None:
    await restate.gather(ctx.service_call(linger, None), ctx.service_call(charge, customer))


@payment.handler()
async def charge(ctx: restate.Context, customer: str) -> str:
    async def debit() -> str:
        if customer in faults:
            raise ValueError(faults[customer])
        return f"receipt for {customer}"

    return await ctx.run_typed("debit card", debit)


@payment.handler()
async def refund(ctx: restate.Context) -> None:
    """Its first step fails three times. The second fails twice, and then waits for minutes."""

    def fail(step: str, pauses_ms: list[int]) -> None:
        if left := _pauses_ms.setdefault((ctx.request().id, step), pauses_ms):
            raise RetryableError("bank closed", retry_after=timedelta(milliseconds=left.pop(0)))

    await ctx.run_typed("look up", fail, step="look up", pauses_ms=[1, 1, 1])
    await ctx.run_typed("pay back", fail, step="pay back", pauses_ms=[1, 300_000])


@cart.handler()
async def add(ctx: restate.ObjectContext, item: Item) -> int:
    items = (await ctx.get("items") or {}) | {item.name: item.amount}
    ctx.set("items", items)
    ctx.set("total", sum(items.values()))
    return len(items)


@cart.handler()
async def checkout(ctx: restate.ObjectContext) -> str:
    if not await ctx.get("items"):
        raise restate.TerminalError("the cart is empty")
    await ctx.run_typed("reserve stock", lambda: "reserved")
    await ctx.sleep(timedelta(milliseconds=500))
    return await ctx.service_call(charge, ctx.key())


@cart.handler()
async def count(ctx: restate.ObjectContext, times: int) -> None:
    for number in range(1, times + 1):
        ctx.set("counted", number)


@cart.handler()
async def reenter(ctx: restate.ObjectContext) -> None:
    await ctx.object_call(checkout, ctx.key(), None)


@cart.handler(metadata={f"{HIDDEN}.names": "other, sync", f"{HIDDEN}.name.prefix": "db/"})
async def tidy(ctx: restate.ObjectContext) -> None:
    for name in ("sync", "db/head", "sweep"):
        await ctx.run_typed(name, lambda: None)


@contextmanager
def cluster(
    directory: Path, size: int, *keys: str, partitions: int = 2
) -> Iterator[list[NodeProcess]]:
    """Ready nodes; the first founds the cluster."""
    clean_environment()
    nodes = [NodeProcess(directory, f"node-{number + 1}") for number in range(size)]
    try:
        for node in nodes:
            node.keys = [
                'cluster-name = "shop"',
                f"default-num-partitions = {partitions}",
                f"default-replication = {min(size, 2)}",
                f"auto-provision = {json.dumps(node is nodes[0])}",
                f"metadata-client.addresses = {json.dumps([one.address for one in nodes])}",
                *keys,
            ]
            node.start()
        yield [node.wait_ready() for node in nodes]
    finally:
        end(nodes)


def register(node: NodeProcess, address: str | None = None) -> str:
    """Register a deployment, by default a new one of the shop, and return its address."""
    address = address or serve_here(cart, payment, greeter)
    body = json.dumps({"uri": address}).encode()
    url = f"{node.admin}/deployments"
    eventually(lambda: http(url, body)[0] in (200, 201), WITHIN_S, "registered", [node])
    return address


def limit(node: NodeProcess, pattern: str, description: str = "", **limits: object) -> None:
    """Set a rule of flow control."""
    rule = {"pattern": pattern, "description": description, "limits": limits}
    _change(node, "PUT", "limits/rules", [rule])


def schedule(
    node: NodeProcess, name: str, target: str, method: str = "POST", **fields: object
) -> None:
    """Create a schedule, or replace it with PUT."""
    path = "schedules" if method == "POST" else f"schedules/{name}"
    _change(node, method, path, {"name": name, "target": target, **fields})


def _change(node: NodeProcess, method: str, path: str, body: object) -> None:
    request = Request(f"{node.admin}/{path}", json.dumps(body).encode(), JSON, method=method)
    urlopen(request, timeout=WITHIN_S).close()


def call(node: NodeProcess, path: str, argument: object = None, limit_key: str = "") -> Any:
    """The answer of the ingress."""
    request = Request(f"{node.ingress}/{path}", method="POST")
    if limit_key:
        request.add_header("x-restate-limit-key", limit_key)
    if argument is not None:
        request.data = json.dumps(argument).encode()
        request.add_header("content-type", "application/json")
    with urlopen(request, timeout=WITHIN_S) as answer:
        return json.load(answer)


def send(node: NodeProcess, path: str, argument: object = None) -> str:
    """The id of the new invocation."""
    return call(node, f"restate/send/{path}", argument)["invocationId"]


def rows(node: NodeProcess, sql: str) -> list[dict[str, Any]]:
    request = Request(f"{node.admin}/query", json.dumps({"query": sql}).encode(), JSON)
    with urlopen(request, timeout=WITHIN_S) as answer:
        return json.load(answer)["rows"]


def wait_for_rows(node: NodeProcess, condition: str, count: int = 1) -> list[dict[str, Any]]:
    """Wait until so many invocations match."""
    sql = f"select * from sys_invocation where {condition}"
    eventually(lambda: len(rows(node, sql)) == count, WITHIN_S, f"{count}: {condition}", [node])
    return rows(node, sql)


def failing_checkout(node: NodeProcess, customer: str, error: str) -> str:
    """The id of a checkout whose payment fails until `faults` is cleared."""
    faults[customer], key = error, quote(customer, safe="")
    call(node, f"Cart/{key}/add", PEAR)
    return send(node, f"Cart/{key}/checkout")
