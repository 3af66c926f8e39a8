"""`public` and the durations of a service: an operator's value, the code's, and those of 0.15.0."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol import schema_registration
from restate_node.protocol.schema_registration import RejectionKind, update, without
from restate_node.protocol.settings.changes import (
    ServiceChange,
    by_hand,
    is_settled,
    modify,
    reset,
    settled,
    settled_result,
    with_declared,
)
from restate_node.types.execution.schema import Deployment, Overrides, Schema
from restate_node.wire.schema import decode_schema, encode_schema
from tests.protocol.test_schema_registration import EMPTY, deployment, refused, registered, service

DAY_MS = 86_400_000


def said(number: int = 1, *, public: bool | None = None, days: int | None = None) -> Deployment:
    """A deployment whose code says this of its service's visibility and idempotency retention."""
    overrides = Overrides(idempotency_retention_ms=days and days * DAY_MS)
    one = replace(
        service(), public=public is not False, declared_public=public, overrides=overrides
    )
    return deployment(number, replace(one, declared=one.setting_values()))


def deployed(schema: Schema, found: Deployment, **options: bool) -> Schema:
    after = settled_result(schema, registered(schema, found, **options)).schema
    assert is_settled(after) and decode_schema(encode_schema(after)) == after
    return after


def removed(schema: Schema, deployment: str) -> Schema:
    return settled(schema, without(schema, {deployment}))


def set_by_operator(schema: Schema, public: bool | None = None, days: int | None = None) -> Schema:
    change = ServiceChange(public=public, idempotency_retention_ms=days and days * DAY_MS)
    changed = modify(schema, "S", change)
    assert isinstance(changed, Schema)
    return changed


def values(schema: Schema) -> tuple[bool, float | None]:
    known = schema.service("S")
    retention_ms = known.overrides.idempotency_retention_ms
    return known.public, retention_ms and retention_ms / DAY_MS


def at_0_15_0(schema: Schema, found: Deployment, **patch: object) -> Schema:
    """A node of 0.15.0 registers the code, and then changes its service by `PATCH`."""
    one = replace(found.services["S"], declared=None)
    after = registered(schema, replace(found, services={"S": one})).schema
    return patched_at_0_15_0(after, **patch) if patch else after


def patched_at_0_15_0(
    schema: Schema, public: bool | None = None, days: int | None = None
) -> Schema:
    one = schema.service("S")
    if days is not None:
        one = replace(one, overrides=Overrides(idempotency_retention_ms=days * DAY_MS))
    if public is not None:
        one = replace(one, public=public, declared_public=None)
    changed = replace(schema.latest_deployment("S"), services={"S": one})
    return schema_registration.with_deployment(schema, changed)


def overwritten(schema: Schema, found: Deployment) -> Schema:
    return settled_result(schema, update(schema, "dp_12", found, overwrite=True)).schema


CHANGES_OF_CODE = {
    "new address": lambda schema, **says: deployed(schema, said(3, **says)),
    "force": lambda schema, **says: deployed(schema, said(2, **says), force=True),
    "overwrite": lambda schema, **says: overwritten(schema, said(**says)),
    "former address": lambda schema, **says: deployed(schema, said(**says), force=True),
    "after a removal": lambda schema, **says: deployed(
        removed(removed(schema, "dp_12"), "dp_11"), said(3, **says)
    ),
}


@pytest.mark.parametrize("change", CHANGES_OF_CODE)
@pytest.mark.parametrize(
    ("old_code", "operator", "new_code", "is_public"),
    [
        (None, False, None, False),
        (True, False, None, False),
        (True, False, True, False),
        (False, False, None, False),
        (None, False, True, True),
        (False, None, None, True),
        (None, True, None, True),
        (None, True, False, False),
        (False, True, False, True),
    ],
)
def test_who_makes_a_service_private(change, old_code, operator, new_code, is_public) -> None:
    """Goal: only an operator or another declaration undoes a choice. How: each kind of deploy."""
    schema = deployed(deployed(EMPTY, said()), said(2, public=old_code))
    schema = CHANGES_OF_CODE[change](set_by_operator(schema, operator), public=new_code)
    assert schema.service("S").public is is_public


def test_an_older_revision_follows_the_operator() -> None:
    """Goal: it is no second way in, and keeps no outdated copy. How: remove the latest."""
    schema = deployed(deployed(EMPTY, said()), said(2, days=2))
    schema = set_by_operator(schema, False, 7)
    assert values(removed(schema, "dp_12")) == (False, 7)
    assert values(removed(set_by_operator(schema, True), "dp_12")) == (True, 7)
    schema = reset(reset(schema, "S", "public"), "S", "idempotency_retention")
    assert (values(schema), values(removed(schema, "dp_12"))) == ((True, 2), (True, None))
    assert schema.settings == {}


def test_a_request_that_changes_nothing_writes_nothing() -> None:
    """Goal: an empty or repeated request keeps the version of the registry."""
    schema = set_by_operator(deployed(EMPTY, said()), False, 7)
    assert schema.version == 2
    assert set_by_operator(schema) is set_by_operator(schema, False, 7) is schema
    assert reset(schema, "S", "abort_timeout") is schema


def test_requests_that_are_refused() -> None:
    """Goal: unknown services, tasks and settings, and a retention that only workflows have."""
    schema = deployed(EMPTY, said())
    refused(modify(schema, "X", ServiceChange(public=True)), RejectionKind.NOT_FOUND)
    change = ServiceChange(workflow_completion_retention_ms=1)
    assert "Service" in refused(modify(schema, "S", change), RejectionKind.INVALID)
    for name, setting in (
        ("X", "public"),
        ("S", "colour"),
        ("S", "h.concurrency"),
        ("S", ".public"),
    ):
        refused(reset(schema, name, setting), RejectionKind.NOT_FOUND)


def test_a_registration_lists_the_settings_that_it_replaces() -> None:
    """Goal: no operator's value vanishes unnamed. How: code that says nothing, or other values."""
    schema = set_by_operator(deployed(EMPTY, said()), False, 30)
    assert settled_result(schema, registered(schema, said(2))).changed_settings == ()
    result = settled_result(schema, registered(schema, said(2, public=True, days=2)))
    assert result.changed_settings == (
        "S: public changes from false to true",
        "S: idempotency_retention changes from 30d to 2d",
    )


@pytest.mark.parametrize(
    ("old_code", "patch", "is_connected", "new_code", "expected"),
    [
        ({}, {"public": False, "days": 7}, False, {}, (False, 7)),
        ({}, {"public": False, "days": 7}, True, {}, (False, 7)),
        ({}, {"public": False, "days": 7}, False, {"public": True, "days": 3}, (True, 3)),
        ({"public": True, "days": 2}, {"public": False, "days": 7}, True, None, (False, 7)),
        ({"public": False}, {"public": True}, True, None, (True, None)),
        ({"public": False, "days": 2}, {}, True, {}, (True, None)),
        ({"public": False, "days": 2}, {}, False, {}, (True, 2)),
        ({"days": 2}, {}, False, {"days": 3}, (True, 3)),
    ],
)
def test_values_that_0_15_0_has_stored(old_code, patch, is_connected, new_code, expected) -> None:
    """Goal: none is lost by code that says nothing. A worker shows which are the code's own."""
    schema = at_0_15_0(EMPTY, old := said(**old_code), **patch)
    before = values(schema)
    if is_connected:
        schema = with_declared(schema, old.uri, old.services)
        assert with_declared(schema, old.uri, old.services) is schema
        assert len(by_hand(schema, "S")) == len(patch)
    assert values(schema) == before
    assert (
        values(deployed(schema, said(2, **old_code if new_code is None else new_code))) == expected
    )


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda schema: at_0_15_0(schema, said(2)), (False, 7)),
        (lambda schema: at_0_15_0(schema, said(2, days=2)), (False, 7)),
        (lambda schema: at_0_15_0(schema, said(2, public=True, days=3)), (True, 3)),
        (lambda schema: patched_at_0_15_0(schema, True, 9), (True, 9)),
    ],
    ids=["silent code", "same code", "other code", "patch"],
)
def test_a_change_at_a_node_of_0_15_0(change, expected) -> None:
    """Goal: the controller then applies the same rule. How: that node ignores the settings."""
    schema = change(set_by_operator(deployed(EMPTY, said(days=2)), False, 7))
    schema = settled(schema, schema)
    assert values(schema) == expected and is_settled(schema)
