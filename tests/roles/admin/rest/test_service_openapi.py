"""The OpenAPI document of a service whose types refer to other types."""

from __future__ import annotations

import asyncio
import json
from typing import Annotated, Any, Literal

import pytest
import restate
from jsonschema import Draft202012Validator
from openapi_spec_validator import validate
from pydantic import BaseModel, Field

from restate_node.roles.admin.rest.schema_references import relocated
from restate_node.testing import cluster
from tests.process.node_processes import http
from tests.testing.applications import app

LINE = {"type": "object", "properties": {"count": {"type": "integer"}}}


class Line(BaseModel):
    count: int


class Card(BaseModel):
    kind: Literal["card"]


class Cash(BaseModel):
    kind: Literal["cash"]


class Order(BaseModel):
    lines: list[Line]
    payment: Annotated[Card | Cash, Field(discriminator="kind")] | None = None
    parts: list[Order] = []


def check_order(document: dict[str, Any], name: str) -> None:
    """The document is valid, and its schema finds a wrong value two references deep."""
    validate(document)
    schema = Draft202012Validator({**document, "$ref": f"#/components/schemas/{name}"})
    for count, is_valid in ((1, True), ("one", False)):
        assert schema.is_valid({"lines": [], "parts": [{"lines": [{"count": count}]}]}) is is_valid


@pytest.mark.medium
async def test_the_models_of_pydantic() -> None:
    """Goal: all references resolve. How: a model that is nested, recursive and discriminated."""
    shop = restate.Service("Shop")

    @shop.handler()
    async def place(_: restate.Context, order: Order) -> Order:
        return order

    async with cluster() as node:
        await node.register(app(shop))
        _, body = await asyncio.to_thread(http, f"{node.admin_url}/services/Shop/openapi")
    for name in ("placeRequest", "placeResponse"):
        check_order(json.loads(body), name)
    assert b'"#/$defs' not in body


@pytest.mark.parametrize(
    ("head", "definitions", "own"),
    [
        ({}, "$defs", "#"),
        ({"$id": "https://shop.test/order"}, "$defs", "#"),
        ({"$id": "https://shop.test/order"}, "$defs", "https://shop.test/order"),
        ({"$schema": "http://json-schema.org/draft-07/schema#"}, "definitions", "#"),
    ],
)
def test_the_forms_of_other_sdks(head: dict[str, str], definitions: str, own: str) -> None:
    """Goal: the same for them. How: a table of ids, drafts, and references to the whole type."""
    lines, parts = {"$ref": f"#/{definitions}/Line"}, {"$ref": own}
    properties = {"lines": {"items": lines}, "parts": {"items": parts}}
    schema = {**head, "properties": properties, definitions: {"Line": LINE}}
    schemas = {"order": relocated(schema, "#/components/schemas/order")}
    about = {"openapi": "3.1.0", "info": {"title": "Shop", "version": "1"}}
    check_order({**about, "components": {"schemas": schemas}}, "order")


def test_data_stays_as_it_is() -> None:
    """Goal: only references change. How: values and names of fields that look like keywords."""
    own, moved = {"$ref": "#"}, {"$ref": "#/there"}
    schema = {"default": own, "properties": {"default": own, "$ref": own, "$id": own}}
    expected = {"default": own, "properties": {"default": moved, "$ref": moved, "$id": moved}}
    assert relocated(schema, "#/there") == expected
