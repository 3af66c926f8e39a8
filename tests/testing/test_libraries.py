"""What handlers bring along: anyio, typed models, and bugs."""

from __future__ import annotations

import asyncio
import copy
import inspect
import json
import threading
from datetime import date, timedelta
from typing import Any

import anyio
import anyio.to_thread
import msgspec
import pytest
import restate as sdk
from pydantic import BaseModel, Field
from restate.serde import Serde

from restate_node.runtime.simulated.loop import SimLoop
from restate_node.testing import Cluster, StuckError


class Order(BaseModel):
    due: date


class Account(BaseModel):
    owner_id: int = Field(alias="ownerId")


class Point(msgspec.Struct):
    x: int


class Words(Serde[list[str]]):
    def serialize(self, obj: list[str] | None) -> bytes:
        return " ".join(obj or ()).encode()

    def deserialize(self, buf: bytes) -> list[str]:
        return buf.decode().split()


service = sdk.Service("Shop")
ENDLESS = sdk.InvocationRetryPolicy(max_attempts=100_000, max_interval=timedelta(seconds=10))


@service.handler()
async def group(ctx: sdk.Context) -> bool:
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(anyio.sleep, 3600)
    return await anyio.to_thread.run_sync(threading.get_ident) == threading.get_ident()


async def order(ctx: sdk.Context, given: Any) -> Any:
    return given


async def point(ctx: sdk.Context, given: Any) -> Any:
    return given


async def account(ctx: sdk.Context, given: Any) -> Any:
    return given


for handler, shape in ((order, Order), (point, Point), (account, Account)):
    handler.__annotations__ |= {"given": shape, "return": shape}
    service.handler()(handler)


@service.handler(input_serde=Words(), output_serde=Words())
async def reverse(ctx: sdk.Context, words: list[str]) -> list[str]:
    return words[::-1]


@service.handler(invocation_retry_policy=ENDLESS)
async def bug(ctx: sdk.Context) -> None:
    raise KeyError("amount")


pytestmark = pytest.mark.restate(app=sdk.app([service]))


async def test_anyio_runs_in_virtual_time(restate: Cluster) -> None:
    """Goal: libraries such as Pydantic AI work. How: a task group, and a job for a thread."""
    assert await restate.call("Shop/group") is True


async def test_the_loop_names_what_it_lacks(restate: Cluster) -> None:
    """Goal: no error without a text. How: no method of the abstract loop is left."""
    abstract = inspect.getmembers(asyncio.AbstractEventLoop, inspect.isfunction)
    assert [name for name, method in abstract if getattr(SimLoop, name) is method] == []
    with pytest.raises(RuntimeError, match=r"no sockets .*loop\.getnameinfo"):
        await asyncio.get_running_loop().getnameinfo(("127.0.0.1", 1))


async def test_calls_have_the_types_of_their_handlers(restate: Cluster) -> None:
    """Goal: models and serdes in both directions, and dictionaries as before. How: echoes."""
    model, plain = Order(due=date(2026, 1, 2)), {"due": "2026-01-02"}
    assert type(typed := await restate.call("Shop/order", model)) is Order and typed == model
    result = await restate.call("Shop/order", plain)
    assert isinstance(result, Order) and result.due == model.due and model == result == model
    assert isinstance(result, dict) and result == plain and result["due"] == plain["due"]
    assert json.loads(json.dumps(result)) == copy.deepcopy(result) == {**result} == plain
    result = await (await restate.send("Shop/point", Point(1))).attach()
    assert isinstance(result, Point) and result == Point(1)
    assert await restate.call("Shop/reverse", ["a", "b"]) == ["b", "a"]
    assert await restate.call("Shop/reverse", b"a b") == b"b a"


async def test_an_equal_result_is_not_unequal(restate: Cluster) -> None:
    """Goal: `!=` agrees with `==`. How: a struct, which has an operator of its own."""
    result = await restate.call("Shop/point", {"x": 1})
    assert [result != other for other in (Point(1), {"x": 1}, Point(2))] == [False, False, True]


async def test_a_model_that_rejects_its_own_json(restate: Cluster) -> None:
    """Goal: the test gets the JSON, not an error. How: an alias, which the SDK leaves out."""
    assert await restate.call("Shop/account", {"ownerId": 7}) == {"owner_id": 7}


@pytest.mark.restate(app=sdk.app([service]), failures_max=5)
async def test_a_bug_has_one_traceback(restate: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    """Goal: the call fails, whatever the policy allows. How: a policy like that of agents."""
    with pytest.raises(StuckError, match=r"5 times .*failures_max=.*KeyError") as raised:
        await restate.call("Shop/bug")
    [note] = raised.value.__notes__
    assert 'raise KeyError("amount")' in note and "Traceback" not in caplog.text
