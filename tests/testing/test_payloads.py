"""Arguments and results in their two forms: that of the wire, and the handler's own type."""

from __future__ import annotations

import json
from typing import Any

import pytest
import restate as sdk
import yaml
from pydantic import BaseModel
from restate.serde import Serde

from restate_node import testing
from restate_node.client.sdk.python_sdk import serdes_of
from restate_node.testing import Cluster, NotPossible
from restate_node.testing.payloads import JSON, Form, PayloadCodec


class Cart(BaseModel):
    quantity: int
    notes: list[str] = []


class Cents(Serde[float]):
    def serialize(self, obj: Any) -> bytes:
        return json.dumps(round(obj * 100)).encode()

    def deserialize(self, buf: bytes) -> float:
        return json.loads(buf) / 100


class CamelCase(Serde[dict[str, str]]):
    def serialize(self, obj: Any) -> bytes:
        return json.dumps({"userName": obj["user_name"]}).encode()

    def deserialize(self, buf: bytes) -> dict[str, str]:
        return {"user_name": json.loads(buf)["userName"]}


class Csv(Serde[list[str]]):
    def serialize(self, obj: Any) -> bytes:
        return ",".join(obj).encode()

    def deserialize(self, buf: bytes) -> list[str]:
        return buf.decode().split(",")


class Reversed(Serde[str]):
    def serialize(self, obj: Any) -> bytes:
        return json.dumps(obj[::-1]).encode()

    def deserialize(self, buf: bytes) -> str:
        return json.loads(buf)[::-1]


class OnlyWrites(Csv):
    def deserialize(self, buf: bytes) -> list[str]:
        raise ValueError("it only writes")


shop = sdk.Service("Shop")


async def save(ctx: sdk.Context, cart: Any) -> Any:
    return cart


save.__annotations__ |= {"cart": Cart, "return": Cart}
shop.handler()(save)
for serde in (Cents(), CamelCase(), Csv(), OnlyWrites(), Reversed()):

    @shop.handler(type(serde).__name__, input_serde=serde, output_serde=serde)
    async def echo(ctx: sdk.Context, given: Any) -> Any:
        return given


app = sdk.app([shop])


def payloads(handler: str, form: Form | None = None) -> PayloadCodec:
    return PayloadCodec(JSON, serdes_of(app, "Shop", handler), form)


@pytest.mark.parametrize(
    ("handler", "form", "argument", "body"),
    [
        ("Cents", None, 250, b"250"),
        ("Cents", None, 25.0, b"2500"),
        ("CamelCase", None, {"user_name": "Ada"}, b'{"userName": "Ada"}'),
        ("Reversed", "json", "ab", b'"ab"'),
        ("Reversed", "typed", "ab", b'"ba"'),
        ("Cents", "typed", 2.5, b"250"),
        ("CamelCase", None, {"userName": "Ada"}, b'{"userName": "Ada"}'),
        ("CamelCase", "typed", {"user_name": "Ada"}, b'{"userName": "Ada"}'),
        ("Csv", None, ["a", "b"], b"a,b"),
        ("Csv", None, ["1"], b"1"),
        ("Csv", "json", ["a"], b'["a"]'),
        ("save", "typed", {"quantity": 1}, b'{"quantity": 1}'),
        ("save", "json", Cart(quantity=1), b'{"quantity": 1, "notes": []}'),
    ],
)
def test_arguments(handler: str, form: Form | None, argument: object, body: bytes) -> None:
    """Goal: JSON goes as JSON, unless the test or the serde excludes that. How: a table."""
    assert payloads(handler, form).encode(argument)[0] == body


@pytest.mark.parametrize(
    ("handler", "form", "body", "equals"),
    [
        ("Cents", None, b"250", [250]),
        ("Cents", "typed", b"250", [2.5]),
        ("CamelCase", None, b'{"userName": "A"}', [{"userName": "A"}, {"user_name": "A"}]),
        ("Csv", None, b"a,b", [b"a,b", ["a", "b"]]),
        ("OnlyWrites", None, b"a,b", [b"a,b"]),
    ],
)
def test_results(handler: str, form: Form | None, body: bytes, equals: list[object]) -> None:
    """Goal: a result equals each form that a test may expect, and no other. How: a table."""
    result = payloads(handler, form).decode(body)
    assert [result] * len(equals) == equals and result != b"other"


@pytest.mark.parametrize(("handler", "argument"), [("Reversed", "ab"), ("Cents", 0.125)])
def test_an_ambiguous_argument_is_refused(handler: str, argument: object) -> None:
    """Goal: the error names the option. How: a value that has both forms, and one with neither."""
    with pytest.raises(NotPossible, match=r"ambiguous: .*payloads='json'.*payloads='typed'"):
        payloads(handler).encode(argument)


def test_a_returned_list_has_its_items() -> None:
    """Goal: what claims to be a list acts as one, and still has its bytes. How: a line of CSV."""
    names = payloads("Csv").decode(b"Ada,Grace")
    assert (len(names), names[0], [*names], names[1:]) == (2, "Ada", ["Ada", "Grace"], ["Grace"])
    assert "Ada" in names and b"a,G" in names and names[:3] == b"Ada"
    body, of_bytes = payloads("Csv").encode(names)
    assert body == b"Ada,Grace" and len(of_bytes.decode(body)) == len(body)


@pytest.mark.restate(app=app)
async def test_a_result_goes_back_with_its_changes(restate: Cluster) -> None:
    """Goal: the handler gets what the test sees. How: change an item, an attribute, and both."""
    cart = await restate.call("Shop/save", {"quantity": 1})
    cart["quantity"] = 5
    saved = await restate.call("Shop/save", cart)
    assert saved["quantity"] == cart.quantity == Cart.model_validate(cart).quantity == 5
    saved.notes.append("gift")
    assert await restate.call("Shop/save", saved) == {"quantity": 5, "notes": ["gift"]}
    saved["quantity"] = 6
    with pytest.raises(NotPossible, match="both items and attributes"):
        await restate.call("Shop/save", saved)


@pytest.mark.restate(app=app, payloads="json")
async def test_plain_results(restate: Cluster) -> None:
    """Goal: the marker gives real dictionaries. How: a library that takes no subclass."""
    cart = await restate.call("Shop/save", {"quantity": 1})
    assert yaml.safe_dump(cart) == "notes: []\nquantity: 1\n"


def test_an_error_names_the_option() -> None:
    """Goal: a test that means the other form learns the remedy. How: euros for cents."""

    async def main() -> None:
        async with testing.cluster(app) as restate:
            assert await restate.call("Shop/Cents", 2.5) == 2.5

    with pytest.raises(AssertionError, match=r"Shop/Cents has .* payloads='typed'"):
        testing.run(main)
